// Modal dialogs. Every change requires confirmation.
//
// A dialog's content is never refreshed, and its request names that content wherever the leader could have something else.
// It stays open until the response arrives, and shows an error in place.

import { h, hint, showError, announce, commandLine, withCode } from "./dom.js";
import { checkToken, RESPONSE_DEADLINE, send, setToken, token } from "./api.js";
import { refreshPage } from "./live.js";

/** Without a response, or with a gateway's error, the leader may have served the request. */
const UNKNOWN_OUTCOMES = [0, 502, 504];
const DECLINED = new Error("the user closed the dialog");

class Dialog {
  /** Whether the user has confirmed a change, so that its result must be shown even if the dialog is closed. */
  hasSent = false;

  constructor(title) {
    this.heading = h("h2", { id: "dialog-title" }, title);
    this.body = h("div", { class: "dialog-body" });
    this.status = h("p", { role: "status" });
    this.closeButton = h("button", { type: "button", onclick: () => this.node.close() }, "Go back");
    this.buttons = h("p", { class: "buttons" }, this.closeButton);
    this.form = h("form", {}, this.heading, this.body, this.status, this.buttons);
    this.node = h("dialog", { "aria-labelledby": "dialog-title", "data-page": location.hash }, this.form);
    this.node.addEventListener("close", () => this.node.remove());
    document.body.append(this.node);
    this.node.showModal();
  }

  /** Replaces the content, and the title if one is given. */
  show(content, title) {
    if (title) this.heading.textContent = title;
    this.body.replaceChildren(...h("div", {}, content).childNodes);
    this.body.querySelector("[autofocus]")?.focus();
  }

  /** Shows `content` until the user confirms it with the button `label`. If they close the dialog, the remaining steps are skipped. */
  ask(content, label, ...otherButtons) {
    this.show(content);
    this.closeButton.textContent = "Go back";
    // Pressing Enter in a field activates only this button.
    const buttons = [...otherButtons, h("button", { class: "strong" }, label)];
    this.buttons.append(...buttons);
    return new Promise((resolve, reject) => {
      if (!this.node.open) reject(DECLINED);
      this.node.onclose = () => reject(DECLINED);
      this.form.onsubmit = (event) => {
        event.preventDefault();
        for (const button of buttons) button.remove();
        this.closeButton.textContent = "Close";
        this.closeButton.focus();
        resolve();
      };
    });
  }

  /** Waits for a request, and shows `text` meanwhile. A request that changes something goes through `commit`. */
  async wait(request, text = "Loading…", overdueText = `${text} There is no response yet.`) {
    this.status.textContent = text;
    const overdue = setTimeout(() => { this.status.textContent = overdueText; }, RESPONSE_DEADLINE);
    try {
      return await request;
    } finally {
      clearTimeout(overdue);
      this.status.textContent = "";
    }
  }

  /** Waits for the requests that make a confirmed change. */
  async commit(requests) {
    this.hasSent = true;
    try {
      return await this.wait(requests, "Waiting for the response…", "There is no response yet, so the outcome is unknown. Closing this dialog does not cancel the request.");
    } catch (error) {
      error.isOutcomeUnknown = UNKNOWN_OUTCOMES.includes(error.status);
      if (error.isOutcomeUnknown) error.message = `The outcome is unknown, so check it before you try again: ${error.message}`;
      throw error;
    }
  }

  /** Sends a confirmed change, and returns the response body. */
  send(method, path, body) {
    return this.commit(send(method, path, body));
  }

  /** Shows the final message. */
  report(text, tone = "") {
    this.status.className = tone;
    this.status.replaceChildren(...h("p", {}, withCode(text)).childNodes);
    this.closeButton.textContent = "Close";
    if (!this.node.open && this.hasSent) showError(`${this.heading.textContent} ${text}`);
  }
}

/** Opens a dialog and runs `steps` with it. It then closes, unless they fail or return a message. */
export async function withDialog(title, steps) {
  const dialog = new Dialog(title);
  try {
    const message = await steps(dialog);
    if (message) dialog.report(message);
    else dialog.node.close();
  } catch (error) {
    if (error !== DECLINED) dialog.report(error.message, "error");
  }
  if (dialog.hasSent) refreshPage();
}

/** Sends one write request after confirmation. `done` is announced to screen readers. `followUp` may return a final message. */
export const confirmAndSend = ({ title, text, button, method, path, body, done, followUp }) => withDialog(title, async (dialog) => {
  await dialog.ask(text, button);
  await dialog.send(method, path, body);
  announce(done);
  return followUp && dialog.wait(followUp());
});

let signInDialog = null;

/** Closes the dialogs of the page that the user leaves. */
export function closeDialogs() {
  for (const node of document.querySelectorAll("dialog")) if (node !== signInDialog?.node && node.dataset.page !== location.hash) node.close();
}

/** Opens the sign-in dialog. Resolves to whether the token changed. A rejected token does not replace the current one. */
export async function promptForToken(initialReason) {
  if (signInDialog) return false;
  let entered = null;
  await withDialog("Sign in with a token", async (dialog) => {
    signInDialog = dialog;
    const signOut = h("button", { type: "button", onclick: () => { entered = ""; dialog.node.close(); } }, "Sign out");
    let reason = initialReason && h("p", { class: token() && "error" }, initialReason);
    while (entered === null) {
      const field = h("input", { type: "password", id: "secret", autocomplete: "off", spellcheck: "false", autofocus: true, required: true, pattern: "\\s*[!-~]+\\s*" });
      await dialog.ask([
        reason,
        h("p", {}, h("label", { for: "secret" }, "Token"), field),
        hint("Request a token from your administrator, who creates it with:"),
        commandLine("quorate token create -role operate"),
        hint(withCode("To create a cluster's first token, run `quorate token bootstrap` on an agent's host.")),
        hint("The token is stored until you close this tab, and is sent only to this agent."),
      ], "Sign in", ...(token() ? [signOut] : []));
      const rejection = await dialog.wait(checkToken(field.value.trim()), "Checking the token…");
      if (rejection) reason = h("p", { class: "error" }, rejection);
      else entered = field.value.trim();
    }
  });
  signInDialog = null;
  if (entered !== null) setToken(entered);
  return entered !== null;
}
