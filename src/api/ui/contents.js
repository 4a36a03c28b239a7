// The resources and outputs of a Terraform state. The agent lists them, so the browser never gets the state for this.

import { get, part } from "./api.js";
import { badge, h, nothing, table } from "./dom.js";

const ROWS = 200;

function outputs(all) {
  const shown = ({ sensitive, value, truncated }) => {
    if (sensitive) return h("span", { class: "none" }, "(sensitive)");
    return value === undefined ? h("span", { class: "none" }, "(needs the role admin)") : h("code", { class: "value" }, value, truncated ? " …" : "");
  };
  const rows = all.map((output) => ({ key: output.name, cells: [output.name, shown(output)] }));
  return table("Outputs", ["Output", "Value"], rows, "None. Terraform stores only the outputs of the root module, not those of the task's module.");
}

/** The contents of the current version of one state. `changed` is called when there is something new to show. */
export class Contents {
  constructor(task, changed) {
    Object.assign(this, { task, changed, search: "", asked: "", body: null, error: "", version: null });
  }

  /** Reads a version once for each search, because the agent parses the whole state for it. */
  async read(version) {
    this.version = version;
    const query = `version=${version}&limit=${ROWS}&search=${part(this.search)}`;
    if (version === null || query === this.asked) return;
    this.asked = query;
    const answer = await get(`v1/cluster/state/${part(this.task)}/resources?${query}`).catch((error) => ({ error }));
    if (query !== this.asked) return;
    this.body = answer.body;
    this.error = answer.error?.message || "";
    if (answer.error && ![403, 409].includes(answer.error.status)) this.asked = "";
    this.changed();
  }

  form() {
    const onsubmit = (event) => {
      event.preventDefault();
      this.search = event.target.elements.address.value.trim();
      this.read(this.version);
    };
    return h("form", { class: "filter", role: "search", onsubmit },
      h("label", { for: "address" }, "Address contains"), h("input", { id: "address", type: "search", autocomplete: "off" }),
      h("button", { type: "submit" }, "Search"));
  }

  view() {
    if (this.version === null) return null;
    const heading = h("h2", {}, "Resources");
    if (!this.body) return [heading, nothing(this.error || "Reading the state.")];
    const { resources, matching, total } = this.body;
    const rows = resources.map(({ address, type, status }) => ({
      cells: [[h("code", { class: "value" }, address), status ? [" ", badge(status, "failed")] : null], type],
    }));
    return [
      heading,
      total > 10 ? this.form() : null,
      resources.length < total ? h("p", { class: "hint", role: "status" }, `${matching} of ${total} match${matching > resources.length ? `; these are the first ${resources.length}` : ""}`) : null,
      table("Resources", ["Address", "Type"], rows, total ? "No address matches." : "The state has no resources."),
      h("h2", {}, "Outputs"),
      outputs(this.body.outputs),
    ];
  }
}
