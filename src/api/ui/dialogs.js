// Modal dialogs. Every change requires confirmation.

import { h, hint, showError, announce, commandLine, withCode } from "./dom.js";
import { send, setToken, token, encode } from "./api.js";

function open(title, content, buttons) {
  return new Promise((resolve) => {
    const dialog = h("dialog", { "aria-labelledby": "dialog-title" });
    // Pressing Enter in a field must activate only the primary button.
    const button = ([value, text, kind]) => (kind === "strong"
      ? h("button", { value, class: kind }, text)
      : h("button", { type: "button", onclick: () => dialog.close(value) }, text));
    dialog.append(h("form", { method: "dialog" },
      h("h2", { id: "dialog-title" }, title), content, h("p", { class: "buttons" }, buttons.map(button))));
    dialog.addEventListener("close", () => {
      dialog.remove();
      resolve(dialog.returnValue);
    });
    document.body.append(dialog);
    dialog.showModal();
  });
}

/** Asks the user to confirm a text or a plan. */
export async function confirmDialog(title, content, button) {
  return await open(title, h("div", { class: "dialog-body" }, content), [["", "Go back"], ["yes", button, "strong"]]) === "yes";
}

/** Shows a result. */
export function showDialog(title, ...content) {
  return open(title, h("div", { class: "dialog-body" }, content), [["", "Close", "strong"]]);
}

/** Sends a write request after confirmation. Returns the response, or `null` if the user declined or the request failed. */
export async function confirmAndSend({ title, text, button, method, path, body, done, onConflict }) {
  if (!await confirmDialog(title, text, button)) return null;
  showError("");
  try {
    const response = await send(method, path, body);
    announce(done);
    return response;
  } catch (error) {
    if (onConflict && error.status === 409) return onConflict(error.message);
    showError(error.message);
    return null;
  }
}

export const cancelRun = (task, grace) => confirmAndSend({
  title: `Cancel the run of ${task}?`, text: `The run will receive SIGINT, then SIGKILL after ${grace || "the grace period"}. Applied changes are not rolled back.`,
  button: "Yes, cancel run", method: "POST", path: `v1/tasks/${encode(task)}/cancel`, done: `Canceled the run of ${task}`,
});

let isPrompting = false;
/** Opens the sign-in dialog. Resolves to whether the token changed. */
export async function promptForToken(reason) {
  if (isPrompting) return false;
  isPrompting = true;
  const field = h("input", { type: "password", id: "secret", autocomplete: "off", spellcheck: "false", autofocus: true, required: true, pattern: "[\\s!-~]+" });
  const content = h("div", {},
    reason ? h("p", { class: token() && "error" }, reason) : null,
    h("p", {}, h("label", { for: "secret" }, "Token"), field),
    hint("Request a token from your administrator, who creates it with:"),
    commandLine("quorate token create -role operate"),
    hint(withCode("To create a cluster's first token, run `quorate token bootstrap` on an agent's host.")),
    hint("The token is stored until you close this tab, and is sent only to this agent."));
  const buttons = [["", "Go back"], ["yes", "Sign in", "strong"]];
  if (token()) buttons.splice(1, 0, ["forget", "Sign out"]);
  const response = await open("Sign in with a token", content, buttons);
  isPrompting = false;
  if (response === "forget") setToken("");
  else if (response === "yes" && field.value.trim()) setToken(field.value.trim());
  else return false;
  return true;
}
