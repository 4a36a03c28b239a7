//! A task is edited by replacing the machines with those of a new image. Profile `calm`.

use serde_json::json;
use test_support::{Site, eventually};

use crate::autopilot::output_of;

/// Gives the machines that start from now on a task that writes this argument to the file `device`.
fn use_image(site: &mut Site, argument: &str) {
    let command = json!(["sh", "-c", "echo $0 >> $1", argument, site.path().join("device")]);
    site.shape.more = format!("task {{\n name = \"lb\"\n command = {command}\n}}\n");
}

fn join(site: &mut Site, id: &str) -> usize {
    let number = site.add_as(id, id);
    site.join = (number - 3..number).map(|other| site[other].gossip.to_string()).collect();
    site.start(number);
    output_of(site, number, &["ready", "-wait", "2m"]);
    number
}

#[test]
fn a_machine_from_the_old_image_changes_nothing_and_leaves_no_warning() {
    let mut site = Site::new(3, "calm", "5400ms", Vec::new());
    use_image(&mut site, "old");
    site.bootstrap();
    site.wait_all_succeeded(0);
    use_image(&mut site, "new");
    for (old, id) in ["b1", "b2", "b3"].into_iter().enumerate() {
        site[old].stop();
        join(&mut site, id);
    }
    site.wait_leader(3, &[3, 4, 5]);
    let read = |site: &Site, path| site[3].get(path).map_or_default(|response| response.body);
    eventually("the new argument is a revision", || read(&site, "/v1/tasks/lb/history").contains("files of b"));

    use_image(&mut site, "old");
    let spare = join(&mut site, "c1");
    eventually("the old image is reported", || read(&site, "/v1/attention").contains("files of c1 differ"));
    site[spare].stop();
    eventually("the warning clears", || {
        read(&site, "/metrics").contains("\nquorate_differing_agents 0")
            && !read(&site, "/v1/attention").contains("files-differ")
    });

    let device = site.path().join("device");
    std::fs::write(&device, "").unwrap();
    let leader = join(&mut site, "a0");
    site.wait_leader(leader, &[3, 4, leader]);
    output_of(&site, leader, &["task", "run", "-wait", "lb"]);
    let applied = std::fs::read_to_string(&device).unwrap();
    assert!(applied.contains("new") && !applied.contains("old"), "{applied}");
    site.end();
}
