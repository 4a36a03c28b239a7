// A long table with a search, columns that sort, and pages. The address keeps these choices, so that a link shows the same.

import { h, table } from "./dom.js";

const PAGE = 50;
const collator = new Intl.Collator("en", { numeric: true });
const compare = (one, other) => (typeof one === "number" ? one - other : collator.compare(one, other));

/** A time as a value to sort by. */
export const instant = (at) => Date.parse(at) || 0;

export class Listing {
  /** `choices` is the query of the address. `render` draws the page again. */
  constructor(route, choices, render) {
    Object.assign(this, { route, choices, render });
  }

  choice(name) {
    return this.choices.get(name) || "";
  }

  /** Every choice but that of a page leads to the first page. */
  choose(name, value) {
    this.choices.delete("page");
    if (value) this.choices.set(name, value);
    else this.choices.delete(name);
    history.replaceState(null, "", `#/${this.route}${this.choices.size ? `?${this.choices}` : ""}`);
    this.render();
  }

  /** The search field, followed by the page's own filters. */
  form(placeholder, ...filters) {
    const oninput = (event) => this.choose("q", event.target.value);
    return h("form", { key: "filter", class: "filter", role: "search", onsubmit: (event) => event.preventDefault() },
      h("label", { for: "words" }, "Search"),
      h("input", { id: "words", type: "search", value: this.choice("q"), placeholder, autocomplete: "off", oninput }),
      filters);
  }

  /** The items whose texts have every word of the search. */
  search(items, texts) {
    const words = this.choice("q").toLowerCase().split(/[\s*]+/).filter(Boolean);
    return items.filter((item) => words.every((word) => texts(item).join(" ").toLowerCase().includes(word)));
  }

  /** One page of `items`. `row` makes the row of one. `orders` has, for each column that sorts, the value of an item. */
  table({ caption, heads, items, row, orders, empty }) {
    const sort = this.choice("sort");
    const [column, sign] = sort.startsWith("-") ? [sort.slice(1), -1] : [sort, 1];
    const value = Object.hasOwn(orders, column) ? orders[column] : () => 0;
    const sorted = [...items].sort((one, other) => sign * compare(value(one), value(other)));
    const pages = Math.max(1, Math.ceil(items.length / PAGE));
    const page = Math.min(pages, Math.max(1, Number.parseInt(this.choice("page"), 10) || 1));
    const heading = (name) => h("th", { scope: "col", role: "columnheader", "aria-sort": name === column && (sign > 0 ? "ascending" : "descending") },
      orders[name] ? h("button", { type: "button", onclick: () => this.choose("sort", sort === name ? `-${name}` : name) }, name) : name);
    const turn = (text, next) => h("button", { type: "button", disabled: next < 1 || next > pages, onclick: () => this.choose("page", next) }, text);
    const pager = () => pages > 1 && h("p", { class: "filter" }, turn("Previous page", page - 1), `Page ${page} of ${pages}`, turn("Next page", page + 1));
    return [pager(), table(caption, heads, sorted.slice((page - 1) * PAGE, page * PAGE).map(row), empty, heading), pager()];
  }
}
