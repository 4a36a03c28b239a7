// Dialogs. The page asks the user before each change.

import { h, hint, notice, say } from "./dom.js";
import { change, setToken, token } from "./api.js";

function open(title, content, buttons) {
  return new Promise((resolve) => {
    const dialog = h("dialog", { "aria-labelledby": "asked" });
    // The enter key in a field presses only the primary button.
    const button = ([value, text, kind]) => (kind === "strong"
      ? h("button", { value, class: kind }, text)
      : h("button", { type: "button", class: kind, onclick: () => dialog.close(value) }, text));
    dialog.append(h("form", { method: "dialog" },
      h("h2", { id: "asked" }, title), content, h("p", { class: "buttons" }, buttons.map(button))));
    dialog.addEventListener("close", () => {
      dialog.remove();
      resolve(dialog.returnValue);
    });
    document.body.append(dialog);
    dialog.showModal();
  });
}

/** Asks the user to confirm. */
export async function sure(title, text, button) {
  const answer = await open(title, h("p", {}, text), [["", "No, go back", "quiet"], ["yes", button, "strong"]]);
  return answer === "yes";
}

/** Shows a plan, and asks the user to confirm it. */
export async function sureAfter(title, content, button) {
  return await open(title, h("div", { class: "said" }, content), [["", "No, go back", "quiet"], ["yes", button, "strong"]]) === "yes";
}

/** Shows a result. */
export function tell(title, ...content) {
  return open(title, h("div", { class: "said" }, content), [["", "Close", "strong"]]);
}

/** Asks, makes the change, and reports the result. `true`: it was done. */
export async function confirmed({ title, text, button, method, path, body, done }) {
  if (!await sure(title, text, button)) return null;
  notice("");
  try {
    const answer = await change(method, path, body);
    say(done);
    return answer;
  } catch (error) {
    notice(error.message);
    return null;
  }
}

let asking = false;
/** Asks for a token; resolves to whether one was given or taken away. */
export async function askToken(why) {
  if (asking) return false;
  asking = true;
  const field = h("input", { type: "password", id: "secret", autocomplete: "off", spellcheck: "false", autofocus: true });
  const content = h("div", {},
    why ? h("p", {}, why) : null,
    h("p", {}, h("label", { for: "secret" }, "Token"), field),
    hint("It is kept in this tab until the tab is closed, and sent to this agent only. ",
      "quorate token create makes one."));
  const buttons = [["", "Go back", "quiet"], ["yes", "Use it", "strong"]];
  if (token()) buttons.splice(1, 0, ["forget", "Forget the token", "quiet"]);
  const answer = await open("Sign in with a token", content, buttons);
  asking = false;
  if (answer === "forget") setToken("");
  else if (answer === "yes" && field.value.trim()) setToken(field.value.trim());
  else return false;
  return true;
}
