//! A Consul key with a 5 MiB value that contains quotes, newlines and `${`, which are special in a variables file. The
//! test mocks Consul, because Consul limits values to 512 KiB by default.

use std::net::SocketAddr;
use std::time::Duration;

use base64::Engine as _;
use sha2::Digest as _;
use test_support::Sandbox;
use test_support::server::{Response, serve_concurrently};

const SIZE: usize = 5 << 20;

const MODULE: &str = r#"variable "services" {}
variable "consul_kv" {}
variable "out" {}
resource "terraform_data" "x" {
  triggers_replace = sha256(var.consul_kv["big"])
  provisioner "local-exec" {
    command = "echo ${length(var.consul_kv["big"])} ${sha256(var.consul_kv["big"])} > ${var.out}"
  }
}
"#;

#[test]
fn a_value_of_five_mebibytes_reaches_the_module_as_it_is() {
    let piece = "say \"${file(\"/etc/passwd\")}\" %{ if true }\\ \\n $${x}\n\t# end */ <<EOF\n";
    // Terraform needs minutes for megabytes of escapes, so only the two ends have them.
    let value = [piece, &"x".repeat(SIZE), piece].concat();
    let addr = consul(value.clone());
    let sandbox = Sandbox::new();
    sandbox.file("module/main.tf", MODULE);
    let out = sandbox.path("out");
    let agent = sandbox.start(&format!(
        "consul {{\n  address = \"{addr}\"\n  service_registration {{ enabled = false }}\n}}\ntask {{\n  name = \"big\"\n  \
         module = \"./module\"\n  variables = {{ out = \"\\\"{}\\\"\" }}\n  condition \"consul-kv\" {{ path = \"big\" \
         }}\n}}\ndriver \"terraform\" {{\n  backend \"local\" {{}}\n}}\n",
        out.display()
    ));
    let event = agent.event("big");
    assert_eq!(event["success"], true, "{event}");
    let digest = sha2::Sha256::digest(value.as_bytes());
    let digest = digest.iter().fold(String::new(), |text, byte| text + &format!("{byte:02x}"));
    let characters = value.chars().count();
    assert_eq!(std::fs::read_to_string(out).unwrap(), format!("{characters} {digest}\n"));
}

/// Serves one key until the test exits.
fn consul(value: String) -> SocketAddr {
    let encoded = base64::engine::general_purpose::STANDARD.encode(value);
    let body = format!(
        "[{{\"Key\":\"big\",\"Value\":\"{encoded}\",\"Flags\":0,\"LockIndex\":0,\"CreateIndex\":7,\"ModifyIndex\":7}}]"
    );
    serve_concurrently(move |request| {
        let key = request.path.contains("/v1/kv/big");
        if key && request.path.contains("index=7") {
            // The value does not change.
            std::thread::sleep(Duration::from_secs(30));
        }
        Response::json(200, if key { &body } else { "\"127.0.0.1:8300\"" }).header("X-Consul-Index", "7").keep_alive()
    })
}
