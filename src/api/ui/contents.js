// The resources and outputs in a Terraform state. The agent extracts them, so the browser does not download the state.

import { encode, tryGet } from "./api.js";
import { versionKey } from "./diff.js";
import { badge, commandLine, h, hint, placeholder, table } from "./dom.js";

const ROWS = 200;

function outputs(all, task) {
  const shown = ({ sensitive, value, truncated }) => {
    if (sensitive) return h("span", { class: "none" }, "(sensitive)");
    return value === undefined ? h("span", { class: "none" }, "(requires the admin role)") : h("code", { class: "value" }, value, truncated ? " …" : "");
  };
  const rows = all.map((output) => ({ key: output.name, cells: [output.name, shown(output)] }));
  return [
    table("Outputs", ["Output", "Value"], rows, "None. Terraform stores only the outputs of the root module, not those of the task's module."),
    all.some(({ truncated }) => truncated) && hint("To read long values in full, run: ", commandLine(`quorate state pull ${task}`)),
  ];
}

/** The contents of a state's current version. Calls `changed` when new data has loaded. */
export class Contents {
  constructor(task, changed) {
    Object.assign(this, { task, changed, search: "", version: null, request: null, total: 0 });
  }

  /** Fetches the contents once per version and search, because each request makes the agent parse the whole state. */
  async read(version) {
    this.version = version;
    const key = `${versionKey(version)} ${this.search}`;
    const isFinal = !this.request?.error || [403, 409].includes(this.request.error.status);
    if (!version || (key === this.request?.key && isFinal)) return;
    const request = { key };
    this.request = request;
    Object.assign(request, await tryGet(`v1/cluster/state/${encode(this.task)}/resources?version=${version.version}&limit=${ROWS}&search=${encode(this.search)}`));
    if (request !== this.request) return;
    this.total = request.body?.total ?? 0;
    this.changed();
  }

  form() {
    const onsubmit = (event) => {
      event.preventDefault();
      this.search = event.target.elements.address.value.trim();
      this.read(this.version);
      this.changed();
    };
    return h("form", { key: "addresses", class: "filter", role: "search", onsubmit },
      h("label", { for: "address" }, "Address contains"), h("input", { id: "address", type: "search", value: this.search, autocomplete: "off" }),
      h("button", { type: "submit" }, "Search"));
  }

  view() {
    if (!this.version) return null;
    const head = [h("h2", {}, "Resources"), (this.total > 10 || this.search !== "") && this.form()];
    const { body, error } = this.request;
    if (!body) return [head, placeholder(error?.message ?? "Loading…")];
    const { resources, matching, total } = body;
    const rows = resources.map(({ address, type, status }) => ({
      cells: [[h("code", { class: "value" }, address), status ? [" ", badge(status, "failed")] : null], type],
    }));
    return [
      head,
      resources.length < total ? h("p", { class: "hint", role: "status" }, `${matching} of ${total} match${matching > resources.length ? `; showing the first ${resources.length}` : ""}`) : null,
      table("Resources", ["Address", "Type"], rows, total ? "No matching resources." : "The state has no resources."),
      h("h2", {}, "Outputs"),
      outputs(body.outputs, this.task),
    ];
  }
}
