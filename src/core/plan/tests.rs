use super::sensitive::REDACTED;
use super::*;

fn read(plan: &Value) -> TerraformPlan {
    TerraformPlan::from_json(plan.to_string()).unwrap()
}

fn update(id: &str, uptime: u64, port: u64) -> TerraformPlan {
    let side = |port| json!({"id": id, "uptime": uptime, "port": port});
    read(&json!({"resource_changes": [{"address": "a.b", "change": {"before": side(80), "after": side(port)}}]}))
}

#[test]
fn approval_compares_values_and_destroy_compares_only_objects() {
    let seen = update("i", 1, 443);
    let matches = |plan: TerraformPlan| {
        [Strictness::Objects { task: "web" }, Strictness::Values].map(|it| plan.matches(seen.digest(it), it))
    };
    assert_eq!(matches(update("i", 2, 443)), [true, true], "a refresh has found another uptime");
    assert_eq!(matches(update("i", 1, 444)), [true, false]);
    assert_eq!(matches(update("j", 1, 443)), [false, false]);
    assert_eq!(matches(TerraformPlan::default()), [false, false]);
}

#[test]
fn a_destroy_plan_digest_ignores_resource_order() {
    let digest = |addresses: [&str; 2]| {
        let changes = addresses.map(|address| json!({"address": address, "change": {"actions": ["delete"]}}));
        read(&json!({"resource_changes": changes})).digest(Strictness::Objects { task: "web" })
    };
    assert_eq!(digest(["a.b", "a.c"]), digest(["a.c", "a.b"]));
}

#[test]
fn deployment_confirmation_compares_only_the_planned_actions() {
    let plan = |drift: &str, action: &str, port: u16| {
        let actions = format!("  # a.b will be {action}\n      port = {port}");
        TerraformPlan::from_text(&format!("  # {drift} has changed\nIt will perform the following actions:\n{actions}"))
    };
    let seen = plan("a.b", "created", 80).digest(Strictness::Actions);
    assert!(plan("a.c", "created", 443).matches(seen, Strictness::Actions));
    assert!(!plan("a.b", "destroyed", 80).matches(seen, Strictness::Actions));
}

#[test]
fn a_plan_that_is_too_large_for_its_values_keeps_its_actions_and_can_be_compared() {
    let plan = read(&json!({"resource_changes": [
        {"address": "a.b", "previous_address": "a.a", "change": {"actions": ["no-op"], "after": "large"}},
        {"address": "a.c", "change": {"actions": ["no-op"], "importing": {"id": "7"}}},
        {"address": "a.d", "change": {"actions": ["no-op"]}},
    ]}));
    let short = plan.redacted().to_stored(0);
    assert!(!short.contains("after"), "{short}");
    assert_eq!(TerraformPlan::from_json(short).unwrap().summary().to_string(), "1 moved, 1 imported");
    let stored = |port| TerraformPlan::from_json(update("i", 1, port).to_stored(0)).unwrap();
    assert!(!stored(443).matches(stored(444).digest(Strictness::Values), Strictness::Values));
}

#[test]
fn a_plan_that_only_changes_the_state_is_counted_and_listed() {
    let plan = json!({"resource_changes": [
        {"address": "a.new", "previous_address": "a.old", "change": {"actions": ["no-op"]}},
        {"address": "a.found", "change": {"actions": ["no-op"], "importing": {"id": "7"}}},
        {"address": "a.left", "change": {"actions": ["forget"]}},
        {"address": "a.same", "previous_address": "a.same", "change": {"actions": ["no-op"]}},
    ]});
    let changes = read(&plan).changes();
    let expected = [
        ResourceChange::new(Action::Forget, "a.left"),
        ResourceChange::new(Action::Import, "a.found"),
        ResourceChange::moved("a.old", "a.new"),
    ];
    assert_eq!(changes, expected);
    assert_eq!(ChangeSummary::from_changes(&changes).to_string(), "1 moved, 1 imported, 1 forgotten");
}

#[test]
fn a_moved_and_replaced_resource_is_counted_as_both() {
    let change = json!({"actions": ["create", "delete"]});
    let plan = json!({"resource_changes": [{"address": "a.b", "previous_address": "a.a", "change": change}]});
    assert_eq!(ChangeSummary::from_changes(&read(&plan).changes()).to_string(), "+1 ~0 -1, 1 moved");
}

#[test]
fn a_plan_is_counted_as_terraform_counts_and_its_secrets_are_not_shown() {
    let change = |actions: &[&str], before: Value, after: Value| {
        let marks = json!({"password": true, "list": [false, {"key": true}]});
        json!({"address": "a.b", "type": "a", "values": "x", "change": {
            "actions": actions, "before": before, "after": after, "before_sensitive": false, "after_sensitive": marks,
        }})
    };
    let after = json!({"password": "hunter2", "list": ["plain", {"key": "hunter3"}], "size": 3});
    let plan = json!({
        "format_version": "1.2",
        "variables": {"token": {"value": "hunter4"}},
        "prior_state": {"values": "hunter5"},
        "resource_changes": [
            change(&["create"], Value::Null, after),
            change(&["delete", "create"], json!({"size": 1}), json!({"size": 2})),
            change(&["update"], json!({"size": 1}), json!({"size": 2})),
            change(&["no-op"], json!({"size": 9}), json!({"size": 9})),
            change(&["read"], Value::Null, json!({})),
        ],
        "output_changes": {
            "a": {"actions": ["no-op"], "before": 1, "after": 1},
            "b": {"actions": ["create"], "before": null, "after": "hunter6", "after_sensitive": true},
            "c": {"actions": ["create"], "before": null, "after": "hunter7"},
        },
    });
    let shown = read(&plan).redacted();
    let changes = json!(shown);
    assert_eq!(
        shown.summary(),
        ChangeSummary { add: 2, change: 1, destroy: 1, outputs: 2, ..ChangeSummary::default() }
    );
    assert_eq!(shown.summary().to_string(), "+2 ~1 -1");
    let text = changes.to_string();
    assert!(!text.contains("hunter"), "{text}");
    let first = &changes["resource_changes"][0];
    assert_eq!(
        first["change"]["after"],
        json!({"password": REDACTED, "list": ["plain", {"key": REDACTED}], "size": 3})
    );
    assert_eq!(changes["resource_changes"].as_array().map(Vec::len), Some(3));
    assert_eq!(ChangeSummary { outputs: 1, ..ChangeSummary::default() }.to_string(), "+0 ~0 -0, 1 output");
    assert!(TerraformPlan::from_json("Error: no").is_err());
}

#[test]
fn an_approval_covers_the_arguments_of_actions_and_hides_sensitive_ones() {
    let plan = |device: &str| {
        let values = json!({"device": device, "key": "hunter2"});
        let action = json!({"address": "action.a.b", "config_values": values, "config_sensitive": {"key": true}});
        read(&json!({"action_invocations": [action]})).redacted()
    };
    let stored = plan("fw1").to_stored(usize::MAX);
    assert!(stored.contains("fw1") && !stored.contains("hunter2"), "{stored}");
    let approved = TerraformPlan::from_json(stored).unwrap().digest(Strictness::Values);
    assert_eq!(["fw1", "fw2"].map(|it| plan(it).matches(approved, Strictness::Values)), [true, false]);
    assert!(plan("fw1").to_stored(0).contains("action.a.b"));
}

#[test]
fn only_a_plan_that_just_reads_data_sources_has_no_effect() {
    let effect = |plan: Value| TerraformPlan::from_json(plan.to_string()).unwrap().redacted().effect();
    let read = json!({"address": "data.a.b", "mode": "data", "change": {"actions": ["read"]}});
    let unchanged = json!({"address": "a.b", "change": {"actions": ["no-op"]}});
    assert_eq!(effect(json!({"resource_changes": [read, unchanged]})), PlanEffect::OnlyReads);
    for plan in [
        json!({"resource_changes": [read], "output_changes": {"o": {"actions": ["update"]}}}),
        json!({"resource_changes": [read, {"address": "a.b", "previous_address": "a.a", "change": {"actions": ["no-op"]}}]}),
        json!({"resource_changes": [{"address": "a.b", "change": {"actions": ["no-op"], "importing": {"id": "1"}}}]}),
        json!({"resource_changes": [{"address": "a.b", "change": {"actions": ["forget"]}}]}),
    ] {
        assert_eq!(effect(plan.clone()), PlanEffect::Changes { destroy_count: 0 }, "{plan}");
    }
}
