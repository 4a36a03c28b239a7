//! Shell syntax in a `command`.

use super::*;

/// Returns the arguments that result from following the advice for a command that is one string.
fn advised(line: &str) -> Vec<String> {
    let report = over(&task(&format!("command = {line:?}")), &Overrides::default()).unwrap_err();
    let help = report.diagnostics.iter().find_map(|it| it.help.as_ref()?.strip_prefix("write ")).unwrap();
    assert!(!warns(&task(help)), "{help}");
    let Work::Command { argv } = good(&task(help)).tasks[0].work.clone() else { unreachable!() };
    argv
}

fn warns(text: &str) -> bool {
    good(text).metadata.warnings.iter().any(|it| it.message.contains("shell syntax"))
}

#[test]
fn the_advice_for_a_string_uses_a_shell_only_for_shell_syntax() {
    for line in [
        "./render && ./reload",
        "a || b",
        "a|b",
        "a; b",
        "a\nb",
        "a > out 2>&1",
        "a < in",
        "a $HOME",
        "a ${HOME}",
        "a `b`",
        "a *.cfg",
        "a ~/x",
        "a 'b c'",
        r#"a "b c" \;"#,
        "ZONE=dmz a",
        "exec a",
    ] {
        assert_eq!(advised(line), ["sh", "-c", line]);
    }
    assert_eq!(advised(" lb  --url=http://a:80/b -e @in.json\n"), ["lb", "--url=http://a:80/b", "-e", "@in.json"]);
}

#[test]
fn shell_syntax_in_a_list_is_only_a_warning() {
    for (command, expected) in [
        (r#"["./render", "&&", "./reload"]"#, true),
        (r#"["./render && ./reload"]"#, true),
        (r#"["render", "|", "ssh", "lb"]"#, true),
        (r#"["render", ">/etc/pool"]"#, true),
        (r#"["render", "2>&1"]"#, true),
        (r#"["ansible-playbook", "-e", "@$QUORATE_INPUT"]"#, true),
        (r#"["/opt/my tools/render", "<pool/>", "http://a/?b&c", "$.name", "a > b"]"#, false),
        (r#"["sudo", "/bin/sh", "-c", "$HOOK"]"#, false),
        (r#"["ssh", "lb", "render", "&&", "reload"]"#, false),
        (r#"["psql", "-F", "|", "--sep", ";"]"#, false),
        (r#"["/opt/My App (x86)/run", "admin:Pa$Sword1", "$SYS/x"]"#, false),
        (r#"["flock", "lock", "-c", "$HOME/sync"]"#, false),
        (r#"["find", ".", "-exec", "rm", "{}", ";"]"#, false),
    ] {
        for text in [
            task(&format!("command = {command}")),
            task(&format!("module = \"a/b/c\" policy {{ command = {command} }}")),
            format!("inventory \"i\" {{ command = {command} }}"),
            format!("notify \"n\" {{ command = {command} }}"),
        ] {
            assert_eq!(warns(&text), expected, "{text}");
        }
    }
}
