// The dialogs that act on a task or on the cluster.

import { announce, commandLine, errorText, h, hint, shortId, withCode } from "./dom.js";
import { encode, send, tryGet } from "./api.js";
import { confirmAndSend, withDialog } from "./dialogs.js";
import { currentPause, pauseText } from "./pause.js";
import { planView } from "./resources.js";

const taskPath = (name) => `v1/tasks/${encode(name)}`;
const fetchTask = async (name) => (await tryGet(`v1/cluster/tasks?task=${encode(name)}`)).body?.tasks[0];
const paragraph = (...text) => h("p", {}, text);

/** Plans a task as if it were enabled. The request blocks until Terraform exits. */
const createPlan = async (dialog, name) => (await dialog.wait(send("PATCH", `${taskPath(name)}?run=inspect`, { enabled: true }), "Creating the plan…")).inspect;

/** Says why a task's requested run does not start now, if one of these obstacles delays it. */
export async function delayNote(name, kinds = ["paused", "window"]) {
  const obstacle = (await fetchTask(name))?.obstacles.find((one) => kinds.includes(one.name));
  return obstacle && `The run is waiting (${obstacle.name}): ${obstacle.advice.reason}`;
}

export function runNow({ name, activity }) {
  let text = "The task will run with its current inputs.";
  if (currentPause()) text = ["The cluster is paused, so the leader refuses this run. Resume the cluster first, or use: ", commandLine(`quorate task run -force ${name}`)];
  else if (activity.state === "running") text = "A run is in progress. The new run will start when it finishes.";
  return confirmAndSend({
    title: `Run ${name} now?`, text, button: "Start run", method: "POST", path: `${taskPath(name)}/retry`, done: `Requested a run of ${name}`, followUp: () => delayNote(name),
  });
}

/** `run` is the run's ID. A leader with release 0.9.0 does not report it in a task's activity. */
export const cancelRun = (name, run, grace = "the grace period") => confirmAndSend({
  title: `Cancel the run of ${name}?`,
  text: `${run ? `Run ${shortId(run)}` : "The run"} will receive SIGINT, then SIGKILL after ${grace}. Applied changes are not rolled back.`,
  button: "Yes, cancel run", method: "POST", path: `${taskPath(name)}/cancel${run ? `?run_id=${run}` : ""}`, done: `Canceled the run of ${name}`,
});

function removalView({ entries, total, ends_wait: endsWait }) {
  const item = ({ kind, name, address }) => h("li", {}, { key: "key ", "catalog-service": "service " }[kind], h("code", {}, name), address && ` ${address}`);
  const more = total - entries.length;
  return [
    paragraph(total ? `The override removes ${total} ${total === 1 ? "entry" : "entries"}:` : "The override removes nothing."),
    h("ul", { class: "changed" }, entries.map(item), more > 0 && h("li", {}, entries.length ? `and ${more} more` : `${more} that this leader cannot name`)),
    endsWait && paragraph("It ends the wait for the entries that Consul lost, also for other tasks with the same query."),
  ];
}

export const overrideGuard = (name) => withDialog(`Override the guard of ${name}?`, async (dialog) => {
  const [{ body: removal, error }, task] = await dialog.wait(Promise.all([tryGet(`${taskPath(name)}/removal`), fetchTask(name)]));
  // A leader with release 0.9.0 takes the path for a task name.
  if (error && ![400, 403, 404].includes(error.status)) throw error;
  // The guard's text is about the data from before a wait.
  const reason = task?.next?.cause === "guard" && !removal?.ends_wait && paragraph(withCode(`The guard has tripped: ${task.next.text}.`));
  await dialog.ask([reason, removal && removalView(removal)], "Override and run");
  await dialog.send("POST", `${taskPath(name)}/run?override_guard=true${removal ? `&removal=${removal.id}` : ""}`);
  announce(`Requested a run of ${name}`);
  return dialog.wait(delayNote(name));
});

export const inspect = (name) => withDialog(`Inspect ${name}?`, async (dialog) => {
  await dialog.ask(`Terraform will create a plan for ${name} from the current inputs. No changes will be applied.`, "Create plan");
  const { changes_present: hasChanges, plan } = await createPlan(dialog, name);
  dialog.show(planView(plan), `${hasChanges ? "Planned changes" : "No changes"} for ${name}`);
  return "Nothing was applied.";
});

/** Returns the leader's notes. A paused cluster refuses the run, so the task is then only enabled. */
async function enableAndRun(name) {
  try {
    return (await send("PATCH", `${taskPath(name)}?run=now`, { enabled: true })).warnings ?? [];
  } catch (error) {
    if (error.status !== 409 || !(await tryGet("v1/cluster/pause")).body?.pause) throw error;
    await send("PATCH", taskPath(name), { enabled: true });
    return ["The cluster is paused, so the task will run when the cluster is resumed"];
  }
}

/** Like `quorate task enable`. It also runs after a plan without changes, because the inputs may change while the dialog is open. */
export const enable = (name) => withDialog(`Enable ${name}?`, async (dialog) => {
  const { plan } = await createPlan(dialog, name);
  const warning = paragraph("Enabling the task runs it. The run may differ from this plan if the task's inputs change in between, and disabling the task does not undo it.");
  await dialog.ask([warning, planView(plan)], "Enable task");
  const warnings = await dialog.commit(enableAndRun(name)).catch(async (error) => {
    if (!error.isOutcomeUnknown && (await dialog.wait(fetchTask(name)))?.enabled) error.message = `${name} is enabled, but its changes were not applied. ${error.message}`;
    throw error;
  });
  announce(`${name} is enabled`);
  const notes = [...warnings, await dialog.wait(delayNote(name, ["window", "approval"]))].filter(Boolean);
  return notes.length > 0 && `${name} is enabled. ${notes.join(". ")}`;
});

export const disable = ({ name, activity }) => confirmAndSend({
  title: `Disable ${name}?`, text: `The task will not run until you enable it${activity.state === "running" ? ". The active run will continue" : ""}.`,
  button: "Disable task", method: "PATCH", path: taskPath(name), body: { enabled: false }, done: `${name} is disabled`,
});

/** `executors` are those of all members. */
export function toggleDrain({ id, drained }, executors, leader) {
  const isLast = !executors.some((other) => other.id !== id && other.here && !other.drained);
  const effects = [
    paragraph("The member will receive no new runs, even after a restart or failover. Active runs will finish."),
    id === leader && paragraph(`${id} stays the leader. To transfer leadership, select Step down.`),
    isLast && paragraph(h("b", {}, "No other member accepts runs, so this blocks every task.")),
  ];
  return confirmAndSend({
    title: drained ? `Stop draining ${id}?` : `Drain ${id}?`, text: drained ? "The leader will assign runs to this member again." : effects,
    button: drained ? "Stop draining member" : "Drain member", method: "PUT", path: "v1/cluster/drain", body: { member: id, drained: !drained },
    done: drained ? `${id} is no longer drained` : `${id} is drained`,
  });
}

export const stepDown = (leader) => confirmAndSend({
  title: `Step down ${leader}?`,
  text: `${leader} waits for its active runs, and then transfers leadership to another voter. If it has the lowest ID, it becomes the leader again after 10 minutes.`,
  button: "Transfer leadership", method: "POST", path: `v1/cluster/step-down?leader=${encode(leader)}`, done: `${leader} has stepped down`,
});

export const pauseCluster = () => withDialog("Pause the cluster?", async (dialog) => {
  const reason = h("input", { id: "reason", autocomplete: "off", autofocus: true, maxlength: 500 });
  const duration = h("input", { id: "duration", autocomplete: "off", placeholder: "90m or 2h" });
  const confirm = async (invalid) => {
    await dialog.ask([
      invalid ? errorText(invalid.message) : paragraph("No task will run automatically, so devices will not follow changes. Active runs will finish."),
      paragraph(h("label", { for: "reason" }, "Reason"), reason),
      paragraph(h("label", { for: "duration" }, "Duration"), duration), hint("Without a duration, the cluster stays paused until it is resumed."),
    ], "Pause cluster");
    await dialog.send("POST", "v1/cluster/pause?paused_since=", { reason: reason.value.trim(), duration: duration.value.trim() || undefined })
      .catch((error) => (error.status === 400 ? confirm(error) : Promise.reject(error)));
  };
  await confirm();
  announce("The cluster is paused");
});

export const resumeCluster = (pause) => confirmAndSend({
  title: "Resume the cluster?", text: [paragraph(pauseText(pause)), paragraph("Each task that was triggered during the pause will run once.")],
  button: "Resume cluster", method: "POST", path: `v1/cluster/resume?paused_since=${encode(pause.since)}`, done: "The cluster has resumed",
});
