use quorate_core::definition::consul_query::{CatalogQuery, KvQuery, RegexpQuery, ServiceQuery};
use quorate_core::definition::spec::{Condition, NamedService, Services, Work};
use quorate_core::definition::{Data, Instance, Query};
use serde_json::json;

use super::*;

const COMPILE: CompileRegexp = |text| Ok(regex::Regex::new(text)?);

/// A task's blocks, with the response to each.
#[derive(Default)]
struct Task {
    blocks: Vec<Condition>,
    responses: Responses,
}

impl Task {
    fn services(mut self, services: Services, instances: Vec<Instance>) -> Self {
        self.responses.insert(services.queries().remove(0), Arc::new(Data::Services(instances.into())));
        self.blocks.push(Condition::Services { services, use_as_module_input: true });
        self
    }

    fn named(self, query: ServiceQuery, instances: Vec<Instance>) -> Self {
        self.services(Services::Names(vec![NamedService { query, meta: BTreeMap::new() }]), instances)
    }

    fn regexp(self, regexp: &str, instances: Vec<Instance>) -> Self {
        let query = RegexpQuery { regexp: regexp.into(), ..RegexpQuery::default() };
        self.services(Services::Regexp { query, meta: BTreeMap::new() }, instances)
    }

    fn catalog(mut self, services: &[(&str, &str)]) -> Self {
        let names = services.iter().map(|(name, tags)| ((*name).to_owned(), words(tags))).collect();
        self.responses.insert(CatalogQuery::default().into(), Arc::new(Data::Catalog(names)));
        self.blocks.push(Condition::CatalogServices { catalog: CatalogQuery::default(), use_as_module_input: true });
        self
    }

    fn keys(mut self, path: &str, recurse: bool, pairs: &[(&str, &str)]) -> Self {
        let kv = KvQuery { path: path.into(), recurse, ..KvQuery::default() };
        let pairs = pairs.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect();
        self.responses.insert(Query::from(kv.clone()), Arc::new(Data::Kv(pairs)));
        self.blocks.push(Condition::ConsulKv { kv, use_as_module_input: true });
        self
    }

    fn inputs(&self, text: &str) -> FileInputs {
        let mut spec = TaskSpec::new("lb", Work::Command { argv: Vec::new() });
        spec.condition = Condition::from_blocks(self.blocks.clone());
        spec.run.templates =
            vec![FileTemplate { contents: text.into(), destination: "/out".into(), perms: None, has_command: false }];
        FileInputs { spec: spec.into(), responses: self.responses.clone() }
    }

    fn evaluate(&self, text: &str, cpu_time: Duration) -> Result<RenderedFiles, String> {
        let env = BTreeMap::from([("PASSWORD".to_owned(), "hunter2".to_owned())]);
        match evaluate_files(&self.inputs(text), &env, &BTreeMap::new(), COMPILE, cpu_time) {
            Ok(FileRound::Done(rendered)) => Ok(rendered),
            Ok(FileRound::NeedsLookup(lookup, ..)) => panic!("{lookup}"),
            Err(error) => Err(error.to_string()),
        }
    }

    fn render(&self, text: &str) -> Result<String, String> {
        self.evaluate(text, Duration::from_mins(1)).map(|mut rendered| rendered.files.remove(0).text)
    }

    #[track_caller]
    fn assert_renders(&self, cases: &[(&str, &str)]) {
        for (text, expected) in cases {
            assert_eq!(self.render(text).as_deref(), Ok(*expected), "{text}");
        }
    }

    #[track_caller]
    fn assert_fails(&self, cases: &[(&str, &str)]) {
        for (text, expected) in cases {
            let error = self.render(text).expect_err(text);
            assert!(error.contains(expected), "{text}: {error}");
        }
    }
}

fn words(text: &str) -> Vec<String> {
    text.split_whitespace().map(str::to_owned).collect()
}

/// Returns a passing instance of the service that its ID starts with.
fn instance(node: &str, id: &str, address: &str, tags: &str) -> Instance {
    Instance {
        id: id.into(),
        name: id.rsplit_once('-').unwrap().0.into(),
        node: node.into(),
        address: address.into(),
        port: 80,
        status: "passing".into(),
        tags: words(tags),
        ..Instance::default()
    }
}

fn query(name: &str) -> ServiceQuery {
    ServiceQuery { name: name.into(), ..ServiceQuery::default() }
}

fn pool() -> Vec<Instance> {
    let with_meta = Arc::new([("weight".to_owned(), "3".to_owned())].into());
    vec![
        Instance { meta: with_meta, ..instance("n2", "web-1", "10.0.0.1", "http v1.2") },
        instance("n1", "web-9", "fd00::9", "blue http"),
        instance("n1", "web-10", "web.internal", "blue"),
    ]
}

#[test]
fn instances_are_sorted_by_node_and_id_and_selected_by_tag() {
    Task::default().named(query("web"), pool()).regexp("^w", pool()).assert_renders(&[
        (r#"{{ range service "web" }}{{ .ID }} {{ end }}"#, "web-10 web-9 web-1 "),
        (r#"{{ range service "v1.2.WEB" }}{{ .ID }}{{ end }} {{ len (service "red.web") }}"#, "web-1 0"),
        (r#"{{ range service "web" }}[{{ .Endpoint }}]{{ end }}"#, "[][[fd00::9]:80][10.0.0.1:80]"),
        (r#"{{ range service "web" }}{{ .ServiceMeta.weight }},{{ index .NodeMeta "rack" }};{{ end }}"#, ",;,;3,;"),
        (
            r#"{{ range $tag, $all := service "web" | byTag }}{{ $tag }}={{ len $all }} {{ end }}"#,
            "blue=2 http=2 v1.2=1 ",
        ),
        (r#"{{ len (service "web" | byTag).red }}"#, "0"),
        (r#"{{ range service "wiki" }}x{{ else }}none{{ end }}"#, "none"),
    ]);
}

#[test]
fn an_endpoint_needs_a_port_and_an_address_that_a_proxy_can_parse() {
    let addresses = ["010.0.0.1", "999.1.1.1", "1:2:3", "255.255.255.255", "::ffff:255.255.255.255", ""];
    let mut instances = Vec::from(addresses.map(|address| instance(address, "web-1", address, "")));
    instances.push(Instance { port: 0, ..instance("n", "web-2", "10.0.0.1", "") });
    let text = r#"{{ range service "web" }}{{ .Endpoint }},{{ end }}"#;
    Task::default().named(query("web"), instances).assert_renders(&[(text, ",,,,,,,")]);
}

#[test]
fn a_status_or_datacenter_uses_the_block_that_selects_it() {
    let failing = Instance { status: "critical".into(), ..instance("n1", "web-2", "10.0.0.2", "") };
    let all = ServiceQuery { filter: r#"Checks.Status != """#.into(), ..query("web") };
    let remote = ServiceQuery { datacenter: "dc2".into(), ..query("web") };
    let task = Task::default().named(all, [pool(), vec![failing]].concat());
    task.named(remote, vec![instance("far", "web-7", "10.2.0.7", "")]).assert_renders(&[
        (
            r#"{{ len (service "web") }} {{ len (service "web|any") }} {{ len (service "web" "warning" "critical") }}"#,
            "3 4 1",
        ),
        (
            r#"{{ range service "web@dc2" }}{{ .ID }}{{ end }} {{ range services "@dc2" }}{{ .Name }}{{ end }}"#,
            "web-7 web",
        ),
    ]);
}

#[test]
fn data_that_no_block_selects_is_an_error_with_the_block_to_add() {
    let task = Task::default().regexp("^web$", pool()).keys("edge/limit", false, &[]);
    let cases = [
        (
            "\n{{ service \"api\" }}",
            r#"line 2: no block selects service "api". Add to the task: condition "services" { names = ["api"] }"#,
        ),
        (r#"{{ service "web@dc2" }}"#, r#"{ names = ["web"] datacenter = "dc2" }"#),
        (r#"{{ service "web" "any" }}"#, r#"filter = "Checks.Status != \"\"" }"#),
        ("{{ len services }}", r#"condition "catalog-services" { regexp = ".*" }"#),
        (r#"{{ keyOrDefault "edge/limits" "1" }}"#, r#"condition "consul-kv" { path = "edge/limits" }"#),
        (r#"{{ ls "edge/limit" }}"#, r#"{ path = "edge/limit" recurse = true }"#),
        (r#"{{ service "web~_agent" }}"#, "`~near` and `?` are not supported"),
        (r#"{{ service "web|pasing" }}"#, "is not a status"),
        (r#"{{ key "edge/limit@dc2" }}"#, "`@` and `?` are not supported"),
        (r#"{{ regexMatch "(" "" }}"#, "invalid regular expression"),
    ];
    task.assert_fails(&cases);
    for (text, expected) in cases {
        let errors = ParsedFile::parse(text).unwrap().check(&task.inputs(text).spec, COMPILE);
        assert!(errors.len() == 1 && errors[0].to_string().contains(expected), "{text}: {errors:?}");
    }
}

#[test]
fn a_scheduled_task_is_advised_a_module_input() {
    let task =
        Task { blocks: vec![Condition::Schedule { cron: "0 3 * * *".into(), timezone: None }], ..Task::default() };
    task.assert_fails(&[
        (r#"{{ service "web" }}"#, r#"module_input "services" { names = ["web"] }"#),
        ("{{ len services }}", r#"module_input "services" { names ="#),
        (r#"{{ key "a" }}"#, r#"module_input "consul-kv" { path = "a" }"#),
    ]);
}

#[test]
fn a_repeated_query_shares_its_result() {
    let instances = (0..20_000).map(|number| instance("n", &format!("web-{number}"), "10.0.0.1", "")).collect();
    let text = r#"{{ range service "web" }}{{ $count := len (service "web") }}{{ end }}"#;
    assert!(Task::default().named(query("web"), instances).evaluate(text, CPU_TIME_MAX).is_ok());
}

#[test]
fn a_computed_query_is_checked_only_in_the_run() {
    let task = Task::default().named(query("web"), pool());
    for text in [r#"{{ service (print "a" "pi") }}"#, r#"{{ "api" | service }}"#] {
        assert_eq!(ParsedFile::parse(text).unwrap().check(&task.inputs(text).spec, COMPILE), []);
        task.assert_fails(&[(text, r#"no block selects service "api""#)]);
    }
}

#[test]
fn a_block_without_a_response_is_not_empty() {
    let mut task = Task::default().named(query("web"), pool());
    task.responses.clear();
    task.assert_fails(&[(r#"{{ len (service "web") }}"#, "there is no data from Consul")]);
}

#[test]
fn services_lists_the_named_the_registered_and_the_found_ones_once() {
    let task = Task::default()
        .catalog(&[("Web", "old"), ("Queue", "tcp")])
        .regexp("", pool())
        .named(query("idle"), Vec::new());
    task.assert_renders(&[(
        r#"{{ range services }}{{ .Name }}({{ join " " .Tags }}) {{ end }}"#,
        "Queue(tcp) idle() web(blue http old v1.2) ",
    )]);
}

#[test]
fn unsafe_names_and_addresses_are_hidden_with_a_warning() {
    let instances = vec![instance("n", "a;b-1", "10.0.0.1", ""), instance("n", "web-2", "x; include y", "evil")];
    let task = Task::default().catalog(&[(&"x".repeat(129), "")]).regexp("", [instances, pool()].concat());
    let text = r"{{ range services }}{{ .Name }} {{ len (service .Name) }} {{ len .Tags }}{{ end }}";
    let rendered = task.evaluate(text, CPU_TIME_MAX).unwrap();
    assert_eq!(rendered.files[0].text, "web 3 3");
    assert_eq!(rendered.warnings.len(), 3, "{:?}", rendered.warnings);
    assert!(rendered.warnings[0].starts_with(r#"templates do not see instance "web-2" of service "web""#));
}

#[test]
fn keys_are_listed_relative_to_their_prefix() {
    let pairs = [("lb/", ""), ("lb/blank", ""), ("lb/max", "9"), ("lb/site/", ""), ("lb/site/a/host", "a.test")];
    let task = Task::default().keys("lb", true, &pairs);
    task.assert_renders(&[
        (r#"{{ range ls "/lb" }}{{ .Key }}={{ .Value }} {{ end }}"#, "blank= max=9 "),
        (r#"{{ range tree "lb/site/" }}{{ .Key }}@{{ .Path }} {{ end }}"#, "a/host@lb/site/a/host "),
        (r#"{{ range $k, $v := tree "lb" | byKey }}{{ $k }}:{{ (index $v 0).Key }}{{ end }}"#, "site:a/host"),
        (r#"{{ key "/lb/max" }} {{ keyOrDefault "lb/blank" "1" }}"#, "9 1"),
        (r#"{{ keyExists "lb/blank" }} {{ or (key "lb/no") 2 }}"#, "true 2"),
    ]);
    task.assert_fails(&[(r#"{{ key "lb/no" }}"#, r#"there is no key "lb/no""#)]);
}

#[test]
fn functions_give_the_results_of_go() {
    Task::default().assert_renders(&[
        (r#"{{ split "," "a,b" | contains "a" }} {{ in "abc" "bc" }} {{ in (split "," "1") 1 }}"#, "true true false"),
        (r#"{{ regexReplaceAll "(.)-(?P<n>.)" "${n}$1" "a-b c-d" }} {{ replaceAll "" "." "ab" }}"#, "ba dc .a.b."),
        (r#"{{ range parseJSON "[20, 1.5, 1000000, 0.00001]" }}{{ . }} {{ end }}"#, "20 1.5 1e+06 1e-05 "),
        (r#"{{ parseJSON `{"b": 1000000, "a": "<&"}` | toJSON }}"#, r#"{"a":"\u003c\u0026","b":1000000}"#),
        (
            r#"{{ toUpper "maß" }} {{ split "" "ab" | join "," }} {{ printf "%-3s|%03d|%.1f" "a" 7 1.25 }}"#,
            "MAß a,b a  |007|1.2",
        ),
    ]);
}

#[test]
fn what_go_would_print_differently_is_an_error() {
    Task::default().named(query("web"), pool()).assert_fails(&[
        (r#"{{ range service "web" }}{{ if .Weights }}{{ end }}{{ end }}"#, "set `weights = true`"),
        (r#"{{ range service "web" }}{{ if .Adress }}{{ end }}{{ end }}"#, "an instance has .Address"),
        (r#"{{ range service "web" }}{{ .Tags }}{{ end }}"#, "`.Tags` is not a string"),
        (r#"{{ range service "web" }}{{ printf "%s" .Port }}{{ end }}"#, "one matching value"),
        (r#"{{ printf "%d" (parseJSON "1") }}"#, "one matching value"),
        (r#"{{ service "web" | toJSON }}"#, "`toJSON` cannot use"),
        ("{{ if .Name }}{{ end }}", "outside of `range` and `with`"),
        (r#"{{ env "UNSET" }}"#, "no variable UNSET"),
        ("a\n\n{{ scratch.Set 1 }}", "line 3: `scratch` is not supported"),
    ]);
}

#[test]
fn work_output_and_memory_are_limited() {
    let task = Task::default();
    let error = task.evaluate("{{ range 1000000 }}{{ range 1000000 }}{{ end }}{{ end }}", Duration::from_millis(50));
    assert!(error.unwrap_err().contains("too many steps"));
    let megabyte = r#"{{ $m := "x" }}{{ range 20 }}{{ $m = print $m $m }}{{ end }}"#;
    let large = format!("{megabyte}{{{{ $m = print $m $m $m $m $m $m $m $m }}}}");
    task.assert_fails(&[
        (&format!("{large}{{{{ range 3 }}}}{{{{ $m }}}}{{{{ end }}}}"), "longer than 16 MiB"),
        (&format!("{large}{{{{ print $m $m $m }}}}"), "more than 16384 KiB"),
        (&format!("{large}{{{{ split \"\" $m }}}}"), "more than 512 KiB"),
        (&format!(r#"{{{{ regexReplaceAll "{}" "$1" "a" }}}}"#, "(a?)".repeat(33)), "at most 32 groups"),
        (r#"{{ regexMatch `\pL{200}` "a" }}"#, "is too large"),
        (&format!("{megabyte}{{{{ replaceAll \"x\" $m $m }}}}"), "longer than 16 MiB"),
        (&format!("{large}{}", "{{ $a := print $m }}".repeat(20)), "need more than 128 MiB"),
    ]);
    // The memory of a value that is replaced becomes free.
    task.assert_renders(&[(&format!("{large}{{{{ range 20 }}}}{{{{ $m = print $m }}}}{{{{ end }}}}"), "")]);
}

#[test]
fn a_secret_is_tracked_and_never_quoted() {
    let task = Task::default();
    let rendered = task.evaluate(r#"{{ replaceAll "X" (env "PASSWORD") "me:X" }}"#, CPU_TIME_MAX).unwrap();
    assert!(rendered.files[0].is_secret);
    assert_eq!(rendered.secrets, ["hunter2", "me:hunter2"]);
    for function in ["service", "key", "ls", "env"] {
        let error = task.render(&format!(r#"{{{{ {function} (env "PASSWORD") }}}}"#)).unwrap_err();
        assert!(!error.contains("hunter2"), "{error}");
    }
}

#[tokio::test]
async fn a_secret_in_a_path_is_not_in_the_error_about_it() {
    let env = Arc::new(BTreeMap::from([("PASSWORD".to_owned(), "hunter2".to_owned())]));
    for text in [r#"{{ file (env "PASSWORD") }}"#, r#"{{ secret (print "kv/" (env "PASSWORD")) }}"#] {
        let fetch = async |_| Err(FetchError::from("no secret at kv/data/hunter2".to_owned()));
        let error =
            render_files(Task::default().inputs(text), env.clone(), COMPILE, fetch).await.unwrap_err().to_string();
        assert!(error.contains(REDACTED) && !error.contains("hunter2"), "{error}");
    }
}

#[tokio::test]
async fn a_file_keeps_its_last_newline_and_a_secret_is_read_once() {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), "certificate\n").unwrap();
    let read = r#"{{ with secret "kv/lb" }}{{ .Data.key }}{{ end }}"#;
    let inputs = Task::default().inputs(&format!("{{{{ file {} }}}}{read}{read}", json!(file.path())));
    assert_eq!(vault_reads(&inputs.spec)[0].1, r#"{{ with secret "kv/lb" }}{{ end }}"#);
    let read_count = std::cell::Cell::new(0);
    let fetch = async |_| {
        read_count.update(|count| count + 1);
        Ok(json!({"data": {"key": "private"}}))
    };
    let rendered = render_files(inputs, Arc::default(), COMPILE, fetch).await.unwrap();
    assert_eq!((rendered.files[0].text.as_str(), read_count.get()), ("certificate\nprivateprivate", 1));
    assert_eq!(rendered.secrets, ["certificate", "private"]);
}

#[test]
fn the_functions_of_files_make_no_other_string_a_template() {
    for text in
        [r#"{{ service "web" }}"#, r#"{{ ls "a" }}"#, r#"{{ with env "A" }}{{ replaceAll "a" "b" . }}{{ end }}"#]
    {
        assert!(!super::super::is_template(text), "{text}");
    }
}
