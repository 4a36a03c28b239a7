//! Tests of `witness "consul"`, which only a cluster of two agents can have.

use super::*;

fn cluster(witness: &str, gossip: &str) -> String {
    format!(
        "high_availability {{ cluster {{ name = \"edge\"\n {witness}\n gossip {{\n join = [\"127.0.0.1:8559\", \"127.0.0.1:8569\"]\n \
         {gossip}\n}} }} }}\n"
    )
}

#[test]
fn two_agents_can_use_a_consul_witness() {
    let path = |text: &str| good(text).cluster.unwrap().witness;
    let named = cluster("witness \"consul\" { path = \"a/b\" }", "expect = 2");
    assert_eq!(path(&named), Some("a/b".to_owned()));
    assert_eq!(path(&cluster("witness \"consul\" {}", "expect = 2")), Some("quorate/edge/witness".to_owned()));
    assert_eq!(path(&cluster("", "expect = 2")), None);
    let settings = good(&named);
    assert!(settings.sources.consul.is_some() && settings.cluster.unwrap().cluster.consul_witness);
    assert_eq!(good(&named).metadata.warnings, Vec::new(), "two agents with a witness need no advice");
    let rendered = Check::new(&over(&named, &Overrides::default())).render(false, 100);
    assert!(
        rendered.contains("Consul witness key: a/b") && rendered.contains("the loss of either 1 agent or Consul"),
        "{rendered}"
    );
}

#[test]
fn invalid_consul_witness_configurations_are_rejected() {
    let first = |witness: &str, gossip: &str| bad(&cluster(witness, gossip)).remove(0);
    let consul = "witness \"consul\" {}";
    assert!(first(consul, "expect = 3").contains("`expect` must be 2"));
    assert!(
        bad(&cluster(consul, "expect = 2\n leadership = \"alive\""))
            .concat()
            .contains("needs `leadership = \"quorum\"`")
    );
    assert!(bad(&(cluster(consul, "expect = 2") + "role = \"witness\"")).concat().contains("never becomes the leader"));
    assert!(first("witness \"etcd\" {}", "expect = 2").contains("etcd"));
    assert!(first("witness { path = \"a\" }", "expect = 2").contains("`witness` needs a label"));
    for path in ["", "/a", "a/"] {
        assert!(
            first(&format!("witness \"consul\" {{ path = \"{path}\" }}"), "expect = 2")
                .contains("is not a valid Consul key")
        );
    }
}
