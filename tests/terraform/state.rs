//! Terraform state locations.

use std::sync::Mutex;

use quorate::terraform::{Backend, ConsulAccess};
use test_support::server::{Response, serve};

use super::*;

fn one() -> Bench {
    Bench::new(&format!("{SERVICES}resource \"terraform_data\" \"it\" {{ input = 1 }}\n"))
}

#[test]
fn a_local_backend_stores_state_in_workspace_dir() {
    let mut bench = one();
    let dir = bench.root.path().join("states");
    let body = object(&format!("{{\"workspace_dir\": {:?}}}", dir.to_str().unwrap()));
    bench.settings.backend = Some(Backend { kind: "local".to_owned(), body });
    assert_eq!(bench.run().result, Ok(()));
    assert!(dir.join("edge/terraform.tfstate").exists());
}

#[test]
fn a_changed_backend_is_initialized_again_and_its_state_moves() {
    let mut bench = one();
    assert_eq!(bench.run().result, Ok(()));
    let dir = bench.root.path().join("states");
    let body = object(&format!("{{\"workspace_dir\": {:?}}}", dir.to_str().unwrap()));
    bench.settings.backend = Some(Backend { kind: "local".to_owned(), body });
    let moved = bench.run();
    assert_eq!((moved.kinds()[0], moved.result.clone()), (StepKind::Init, Ok(())));
    assert!(moved.printed().contains("0 added, 0 changed, 0 destroyed"), "{}", moved.printed());
}

/// Terraform accepts this default unchanged. Only Consul is missing.
#[test]
fn the_consul_backend_is_accepted_and_reads_its_address() {
    let mut bench = one();
    let access = ConsulAccess {
        address: "127.0.0.1:9".to_owned(),
        kv_path: "consul-terraform-sync/".to_owned(),
        ..ConsulAccess::default()
    };
    bench.default_backend = DefaultBackend::Consul(access);
    let error = bench.run().result.unwrap_err();
    assert!(error.starts_with("error tf-init for 'edge'") && error.contains("127.0.0.1:9"), "{error}");
}

#[test]
fn a_caller_provided_backend_stores_state_without_workspaces() {
    let mut bench = one();
    let kept: Arc<Mutex<Vec<u8>>> = Arc::default();
    let address = serve_state(Arc::clone(&kept));
    let body = object(&format!("{{\"address\": \"{address}\", \"username\": \"agent\"}}"));
    let backend = Backend { kind: "http".to_owned(), body };
    let env = BTreeMap::from([("TF_HTTP_PASSWORD".to_owned(), "run".to_owned())]);
    bench.default_backend = DefaultBackend::Cluster(SelectedBackend { backend, env });
    let first = bench.run();
    assert_eq!(first.result, Ok(()), "{}", first.printed());
    assert_eq!(first.kinds(), [StepKind::Init, StepKind::Validate, StepKind::Apply]);
    let state = String::from_utf8(kept.lock().unwrap().clone()).unwrap();
    assert!(state.contains("terraform_data"), "{state}");
    assert_eq!(bench.run().kinds(), [StepKind::Apply], "it counts as initialized");
}

/// Stores state over HTTP, with GET and POST, for clients with the password.
fn serve_state(kept: Arc<Mutex<Vec<u8>>>) -> String {
    let addr = serve(move |request| {
        let mut kept = kept.lock().unwrap();
        match request.method.as_str() {
            // This is `agent:run` in Base64, in lower case.
            _ if !request.head.contains("authorization: basic ywdlbnq6cnvu") => Response::new(401, ""),
            "POST" => {
                kept.clone_from(&request.body);
                Response::new(200, "")
            }
            _ if kept.is_empty() => Response::new(404, ""),
            _ => Response::new(200, kept.clone()),
        }
    });
    format!("http://{addr}/state")
}
