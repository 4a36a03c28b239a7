// The resources and outputs in a Terraform state. The agent extracts them, so the browser does not download the state.

import { encode, tryGet } from "./api.js";
import { badge, h, placeholder, table } from "./dom.js";

const ROWS = 200;

function outputs(all) {
  const shown = ({ sensitive, value, truncated }) => {
    if (sensitive) return h("span", { class: "none" }, "(sensitive)");
    return value === undefined ? h("span", { class: "none" }, "(requires the admin role)") : h("code", { class: "value" }, value, truncated ? " …" : "");
  };
  const rows = all.map((output) => ({ key: output.name, cells: [output.name, shown(output)] }));
  return table("Outputs", ["Output", "Value"], rows, "None. Terraform stores only the outputs of the root module, not those of the task's module.");
}

/** The contents of a state's current version. Calls `changed` when new data has loaded. */
export class Contents {
  constructor(task, changed) {
    Object.assign(this, { task, changed, search: "", lastQuery: "", body: null, error: "", version: null });
  }

  /** Fetches the contents once per version and search, because each request makes the agent parse the whole state. */
  async read(version) {
    this.version = version;
    const query = `version=${version}&limit=${ROWS}&search=${encode(this.search)}`;
    if (version === null || query === this.lastQuery) return;
    this.lastQuery = query;
    const response = await tryGet(`v1/cluster/state/${encode(this.task)}/resources?${query}`);
    if (query !== this.lastQuery) return;
    this.body = response.body;
    this.error = response.error?.message || "";
    if (response.error && ![403, 409].includes(response.error.status)) this.lastQuery = "";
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
    if (!this.body) return [heading, placeholder(this.error || "Loading…")];
    const { resources, matching, total } = this.body;
    const rows = resources.map(({ address, type, status }) => ({
      cells: [[h("code", { class: "value" }, address), status ? [" ", badge(status, "failed")] : null], type],
    }));
    return [
      heading,
      total > 10 ? this.form() : null,
      resources.length < total ? h("p", { class: "hint", role: "status" }, `${matching} of ${total} match${matching > resources.length ? `; showing the first ${resources.length}` : ""}`) : null,
      table("Resources", ["Address", "Type"], rows, total ? "No matching resources." : "The state has no resources."),
      h("h2", {}, "Outputs"),
      outputs(this.body.outputs),
    ];
  }
}
