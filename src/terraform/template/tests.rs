use parking_lot::Mutex;
use serde_json::json;

use super::super::{Provider, Settings};
use super::*;

#[tokio::test]
async fn all_template_sources_are_resolved_including_in_nested_values() {
    let settings = with(&json!({
        "host": "{{ env \"FW_HOST\" }}:8443",
        "user": "{{- key \"fw/user\" | trimSpace | toUpper -}}  !",
        "zone": "{{ keyOrDefault \"absent\" \"north\" }}",
        "tls": {"pass": ["{{ with secret \"kv/fw\" }}{{ .Data.password }}/{{.Data.port}}{{ end }}"]},
        "v2": "{{ with secret `secret/data/fw?version=2` }}{{ .Data.data.token | base64Decode }}{{ end }}",
        "plain": "{{ not ours }} ${x}",
        "number": 3,
    }));
    let resolved = resolve(&settings, true).await.unwrap();
    assert_eq!(
        Value::Object(resolved.providers[0].args.clone()),
        json!({
            "host": "fw.example:8443",
            "user": "ADMIN!",
            "zone": "north",
            "tls": {"pass": ["hunter2/7"]},
            "v2": "open",
            "plain": "{{ not ours }} ${x}",
            "number": 3,
        })
    );
    assert_eq!(resolved.providers[0].task_env["FW"], "fw.example");
}

#[tokio::test]
async fn go_template_syntax_is_supported() {
    for (text, expected) in [
        (
            r#"{{ with secret "v2" }}{{ index .Data.data "api-key" }}/{{ .Data.data.api-key | urlquery }}{{ end }}"#,
            "k 1/k+1",
        ),
        (r#"{{ with $s := secret "kv/fw" }}{{ index $s "Data" "port" | printf "%04d" }}{{ end }}"#, "0007"),
        (r#"{{ (secret "kv/fw").Data.password | printf "%s:%q" "me" | base64Encode }}"#, "bWU6Imh1bnRlcjIi"),
        (
            r#"{{ with secret "kv/fw" }}{{ if .Data.no }}a{{ else if gt .Data.port 6 }}b{{ else }}c{{ end }}{{ end }}"#,
            "b",
        ),
        (
            r#"{{ with secret "kv/fw" }}{{ range $k, $v := .Data }}{{ $k }}={{ $v }};{{ end }}{{ end }}"#,
            "password=hunter2;port=7;",
        ),
        (r#"{{ if eq (env "FW_HOST") "a" "fw.example" }}yes{{ else }}{{ secret "down" }}{{ end }}"#, "yes"),
        (r#"{{ or (env "ABSENT") (envOrDefault "ABSENT" "b") (secret "down") }}{{ and 1 "" }}{{ not 0 }}"#, "btrue"),
        (r#"{{ with env "ABSENT" }}a{{ else with "FW_HOST" | env }}{{ slice . 0 2 }}{{ len . }}{{ end }}"#, "fw10"),
        (r#"{{ key (printf "%s/user" (index (split "." (env "FW_HOST")) 0)) | trimSpace }}"#, "admin"),
        (r#"{{ keyExists "fw/user" }} {{ keyExists "absent" }}"#, "true false"),
        (
            r#"{{ with secret "pki/issue/x" "cn = a=b" "" }}{{ .Data | toJSON }}{{ .Auth.ClientToken }}{{ end }}"#,
            r#"{"cn":"a=b"}made"#,
        ),
        (
            "a \n{{-\n/* }} */ -}} {{envOrDefault \"ABSENT\" \"\"}}{{ \"}}\\x41\\u00fc\" }}{{ print 1 -2 `x` 0x10 }}",
            "a}}Aü1 -2x16",
        ),
        (
            r#"{{ $n := envOrDefault "X" "" }}{{ range 9 }}{{ if eq . 1 }}{{ continue }}{{ end }}{{ $n = print $n . }}{{ if eq . 3 }}{{ break }}{{ end }}{{ end }}{{ $n }}"#,
            "023",
        ),
    ] {
        let resolved = resolve(&with(&json!({"a": text})), true).await.expect(text);
        assert_eq!(resolved.providers[0].args["a"], expected, "{text}");
    }
}

#[test]
fn placeholders_of_other_languages_are_text() {
    for text in ["{{ key }}", "{{env}}", "{{ .Name }}", "{{ name | env }}", "{{ if .A }}x{{ end }}", "{{{{"] {
        assert!(!is_template(text), "{text}");
    }
}

#[test]
fn template_syntax_inside_a_constant_is_not_evaluated() {
    let constants =
        ["<<E\n{{ env \"FW_HOST\" }}\nE", "\"{{ file `/no/such` }}\"", "[<<E\n{{ key \"a\" }}{{ end }}\nE\n]"];
    for text in constants {
        let texts = RunTemplates { variables: [("a".to_owned(), text.to_owned())].into(), ..RunTemplates::default() };
        assert_eq!(texts.templated_variables().len(), 0, "{text}");
        assert_eq!(render_local(&texts, &env()).unwrap().texts.variables["a"], text);
    }
}

#[test]
fn values_derived_from_secrets_are_secret_and_conditions_may_test_unset_variables() {
    let text = r#"{{ if not (env "ABSENT") }}{{ printf "me:%s" (env "FW_HOST") | toUpper }}{{ "plain" }}{{ end }}"#;
    let texts = RunTemplates { run_env: [("A".to_owned(), text.to_owned())].into(), ..RunTemplates::default() };
    assert_eq!(render_local(&texts, &env()).unwrap().secrets, ["ME:FW.EXAMPLE", "fw.example"]);
    assert_eq!(variables(text), ["ABSENT", "FW_HOST"]);
}

proptest::proptest! {
    #[test]
    fn rendering_arbitrary_text_never_panics(
        text in r#"(\{\{|\}\}|[ "`\\|().$=,é1%-]|:=|if |else |end|range |printf |index |slice |"%5.2s"){0,20}"#,
    ) {
        let run_env = [("A".to_owned(), format!("{{{{ env \"FW_HOST\" }}}}{{{{ {text} }}}}"))].into();
        drop(render_local(&RunTemplates { run_env, ..RunTemplates::default() }, &env()));
    }
}

#[tokio::test]
async fn a_value_used_twice_is_fetched_once() {
    let settings = with(&json!({"a": "{{ key \"fw/user\" }}", "b": "{{ key \"fw/user\" }}"}));
    let asked = Mutex::new(Vec::new());
    let fetch = async |lookup: Lookup| {
        asked.lock().push(lookup);
        Ok(json!("x"))
    };
    render(&settings, &env(), false, fetch).await.unwrap();
    assert_eq!(*asked.lock(), [Lookup::Key("fw/user".to_owned())]);
}

#[tokio::test]
async fn a_secret_without_vault_configuration_fails_with_the_cts_error_message() {
    let settings = with(&json!({"a": "{{ with secret \"kv/fw\" }}{{ .Data.password }}{{ end }}"}));
    let error = resolve(&settings, false).await.unwrap_err();
    assert_eq!(error.to_string(), "detected dynamic configuration using Vault: missing Vault configuration");
}

#[tokio::test]
async fn an_unresolved_template_is_an_error_with_its_location() {
    refuse("{{ with secret \"kv/fw\" }}{{ .Data.no }}{{ end }}", "has no `.Data.no`").await;
    refuse("{{ with secret \"secret/data/fw?version=2\" }}{{ .Data }}{{ end }}", "in `.Data.data`").await;
    refuse("{{ with secret \"kv/fw\" }}x", "without {{ end }}").await;
    refuse("{{ env \"FW_HOST\" }}{{ end }}", "without a block").await;
    refuse("{{ env \"FW_HOST\" }}{{ .Data.x }}", "outside of").await;
    refuse("{{ env \"FW_HOST\" }}{{ range services }}{{ end }}", "is not supported; use the functions env").await;
    refuse("{{ env \"FW_HOST\" | printf \"%s %s\" }}", "one matching value for each").await;
    refuse("{{ env \"FW_HOST\" \"Y\" }}", "`env` takes 1 argument(s) but got 2").await;
    refuse("{{ env \"FW_HOST\" }}{{ if 1 }}{{ $a := 1 }}{{ end }}{{ $a }}", "$a is not defined").await;
    refuse("{{ with secret \"kv/fw\" }}{{ index .Data \"a-b\" }}{{ end }}", "has no `.Data.a-b`").await;
    refuse("{{ with secret \"pki\" \"name\" }}{{ end }}", "takes arguments such as").await;
    refuse("{{ env \"FW_HOST\" }}{{ range 1000000000 }}{{ end }}", "too many steps").await;
    refuse("{{ $a := env \"FW_HOST\" }}{{ range 99 }}{{ $a = print $a $a }}{{ end }}", "too many steps").await;
    refuse("{{ range 999 }}{{ keyExists (print .) }}{{ end }}", "more than 100 values").await;
    refuse(&format!("{{{{ env \"FW_HOST\" }}}}{{{{ {}", "(".repeat(100_000)), "nested deeper").await;
    refuse("{{ env \"FW_HOST\" }}{{ oops", "without `}}`").await;
    refuse("{{ with secret \"down\" }}{{ end }}", "Vault secret \"down\": sealed").await;
    refuse(&"{{ with secret \"kv/fw\" }}".repeat(50), "nested deeper").await;
}

#[tokio::test]
async fn an_unresponsive_source_times_out() {
    let settings = with(&json!({"a": "{{ key \"x\" }}"}));
    let fetch = async |_| std::future::pending().await;
    let error = render_with_timeout(Duration::from_millis(10), &settings, &env(), false, fetch).await.unwrap_err();
    let text = "terraform_provider \"fw\", `a`: Consul key \"x\": no response within 5 seconds";
    assert_eq!(error.to_string(), text);
}

#[tokio::test]
async fn file_values_drop_one_trailing_newline_and_are_tracked_as_secrets() {
    let dir = tempfile::tempdir().unwrap();
    let file = |name: &str, content: &[u8]| {
        let path = dir.path().join(name);
        std::fs::write(&path, content).unwrap();
        path.display().to_string()
    };
    let (good, lines) = (file("good", b"hunter2\r\n"), file("lines", b"a\nb\n\n"));
    let text = |path: &str| format!("x-{{{{ file {path:?} }}}}");
    let settings = with(&json!({"a": text(&good), "b": text(&lines), "c": "{{ key \"fw/user\" }}"}));
    let fetch = async |_| Ok(json!("admin"));
    let filled = render(&settings, &env(), false, fetch).await.unwrap();
    let args = &filled.texts.providers[0].args;
    assert_eq!((&args["a"], &args["b"]), (&json!("x-hunter2"), &json!("x-a\nb\n")));
    assert_eq!(filled.secrets, ["hunter2", "a\nb\n", "fw.example"], "Consul's values are no secrets");
    for (path, why) in [
        (file("binary", b"\xff"), "is not UTF-8"),
        (dir.path().display().to_string(), "is not a regular file"),
        (file("large", &vec![b'x'; 257 << 10]), "is larger than 256 KiB"),
        ("/no/such".to_owned(), "cannot be read: No such file"),
    ] {
        let error = resolve(&with(&json!({"a": text(&path)})), false).await.unwrap_err().to_string();
        assert!(error.starts_with(&format!("terraform_provider \"fw\", `a`: file {path:?}: {why}")), "{error}");
    }
}

#[tokio::test]
async fn task_templates_are_rendered_and_an_unset_environment_variable_is_an_error() {
    let variables = [("a", "{{ env \"FW_HOST\" }}"), ("b", "\"plain\"")];
    let mut texts = RunTemplates {
        task: "edge".to_owned(),
        variables: variables.map(|(name, text)| (name.to_owned(), text.to_owned())).into(),
        ..RunTemplates::default()
    };
    let templated = texts.templated_variables();
    let mut filled = render_local(&texts, &env()).unwrap().texts;
    filled.quote(&templated);
    assert_eq!((filled.variables["a"].as_str(), filled.variables["b"].as_str()), ("\"fw.example\"", "\"plain\""));
    texts.run_env.insert("DB".to_owned(), "{{ env \"ABSENT\" }}".to_owned());
    let error = render_local(&texts, &env()).unwrap_err().to_string();
    assert!(
        error.starts_with("task \"edge\", `run_env.set.DB`: the agent's environment has no variable ABSENT"),
        "{error}"
    );
    texts.run_env.insert("DB".to_owned(), "{{ with secret \"x\" }}{{ end }}".to_owned());
    assert!(render_local(&texts, &env()).unwrap_err().to_string().contains("is not available here"));
}

#[tokio::test]
async fn a_missing_value_is_an_error_unless_it_has_a_default() {
    let fetch = async |_| Ok(Value::Null);
    let optional = with(&json!({"a": "{{ or (env \"ABSENT\") \"x\" }}", "b": "{{ keyOrDefault \"other\" \"y\" }}"}));
    let filled = render(&optional, &env(), false, fetch).await.unwrap();
    let args = &filled.texts.providers[0].args;
    assert_eq!((&args["a"], &args["b"]), (&json!("x"), &json!("y")));
    for (template, advice) in [("x{{ key \"absent\" }}", "`keyOrDefault`"), ("x{{ env \"ABSENT\" }}", "`envOrDefault`")]
    {
        let error = render(&with(&json!({"a": template})), &env(), false, fetch).await.unwrap_err().to_string();
        assert!(error.starts_with("terraform_provider \"fw\", `a`: ") && error.contains(advice), "{error}");
    }

    let variables = BTreeMap::from([("a".to_owned(), "{{ key \"absent\" }}".to_owned())]);
    let texts = RunTemplates { task: "edge".to_owned(), variables, ..RunTemplates::default() };
    let error = render(&texts, &env(), false, fetch).await.unwrap_err().to_string();
    assert!(error.starts_with("task \"edge\", `variables.a`: there is no key \"absent\" in Consul"), "{error}");
}

async fn refuse(text: &str, why: &str) {
    let error = resolve(&with(&json!({"a": text})), true).await.unwrap_err().to_string();
    assert!(error.contains(why), "{text}: {error}");
}

async fn resolve(settings: &Settings, has_vault: bool) -> Result<Settings, RenderError> {
    let fetch = async |lookup: Lookup| match &lookup {
        Lookup::Key(path) if path == "fw/user" => Ok(json!(" admin\n")),
        Lookup::Key(_) => Ok(Value::Null),
        Lookup::Secret(path) if path == "kv/fw" => Ok(json!({"data": {"password": "hunter2", "port": 7}})),
        Lookup::Secret(path) if path == "down" => Err(FetchError::from("sealed".to_owned())),
        Lookup::SecretWrite(_, data) => Ok(json!({"data": data.0, "auth": {"client_token": "made"}})),
        Lookup::File(path) => Err(FetchError::from(format!("nobody asks for {path}"))),
        Lookup::Secret(_) => Ok(json!({"data": {"data": {"token": "b3Blbg==", "api-key": "k 1"}, "metadata": {}}})),
    };
    render(settings, &env(), has_vault, fetch).await.map(|filled| filled.texts)
}

fn env() -> BTreeMap<String, String> {
    BTreeMap::from([("FW_HOST".to_owned(), "fw.example".to_owned())])
}

fn with(args: &Value) -> Settings {
    let provider = Provider {
        name: "fw".to_owned(),
        args: args.as_object().unwrap().clone(),
        task_env: BTreeMap::from([("FW".to_owned(), "{{ env \"FW_HOST\" }}".to_owned())]),
        ..Provider::default()
    };
    Settings { providers: vec![provider], ..Settings::default() }
}

#[test]
fn plain_text_has_an_ignored_error_only_if_it_calls_a_lookup_function() {
    for text in [
        r#"{{ with env "HOME" }}{{ . | trim }}{{ end }}"#,
        r#"{{- if keyExists "a" }}on"#,
        r#"{{ envOrDefault "A" "b" | quote }}"#,
        r#"{{ $s := secret "kv/a" }}{{ $t.Data }}"#,
        r#"a{{ trim (file "/a") }}"#,
        "{{ with\n  secret (print .a) }}",
        r#"{{ "HOME" | env | trim }}"#,
        "{{ key $path }}",
        "{{ env 'HOME' }}",
        "{{ env HOME }}",
    ] {
        assert!(!is_template(text) && ignored_error(text).is_some(), "{text}");
    }
    for text in [
        r#"{{ with env "HOME" }}{{ . }}{{ end }}"#,
        // This one is rejected instead.
        r#"{{ env "HOME" | trim }}"#,
        "{{ key }} {{ env | upper }} {{ file.name }} {{ secret if a else b }} {{ a | keys }}",
        "{{ lookup('env', 'HOME') }} {{ item.key ('a') }}",
        r#"{{ .Values.env "a" | quote }} {{ monkey "a" }}"#,
        r#"{{ a }} with env "HOME" | file"#,
    ] {
        assert_eq!(ignored_error(text), None, "{text}");
    }
}

#[test]
fn a_carriage_return_around_a_token_is_ignored() {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), "token\r").unwrap();
    for text in [format!("{{{{ file {:?} }}}}", file.path().to_str().unwrap()), r#"{{ env "TOKEN" }}"#.to_owned()] {
        let template = (TextLocation { block: "consul".to_owned(), key: "token".to_owned() }, text);
        let token = credential("token\r", template, &BTreeMap::new(), quorate_base::credential::is_token);
        assert_eq!((token.expose(), token.current().expose()), ("token", "token"));
    }
}
