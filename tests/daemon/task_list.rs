//! `task list` as a script reads it.

use test_support::{ApiSite, stderr, stdout, until};

const TASKS: &str = r#"
task { name = "fails"  command = ["false"]  policy { retries = 0 } }
task { name = "off"  command = ["true"]  enabled = false }
task { name = "works"  command = ["true"] }
"#;

#[test]
fn piped_output_has_one_line_per_task_and_reasons_go_to_stderr() {
    let mut site = ApiSite::new(1, TASKS);
    site.bootstrap();
    let list = || site.quorate(0, None, &["task", "list"]);
    until("the failure is explained", || stderr(&list()).contains("quorate task retry fails"));
    assert!(site.quorate(0, None, &["pause", "-reason", "cables"]).status.success());
    let listed = list();
    let rows = stdout(&listed);
    let names: Vec<_> = rows.lines().map(|row| row.split(' ').next().unwrap()).collect();
    assert_eq!(names, ["TASK", "fails", "off", "works"]);
    assert!(stderr(&listed).contains("cables") && stderr(&listed).contains("fails:\n    behind"), "{listed:?}");
}
