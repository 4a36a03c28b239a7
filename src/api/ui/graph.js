// Draws a graph in columns, from left to right.

import { h } from "./dom.js";

const [MIN_WIDTH, HEIGHT, COLUMN_GAP, GAP, PADDING] = [176, 48, 56, 18, 16];
const mean = (numbers) => numbers.reduce((sum, one) => sum + one, 0) / numbers.length;
const ruler = document.createElement("canvas").getContext("2d");

/** `font` must match style.css. */
function textWidth(text, font) {
  ruler.font = `${font} system-ui, "DejaVu Sans", sans-serif`;
  return Math.ceil(ruler.measureText(text).width);
}

const stateText = ({ icon, state }) => (icon ? `${icon} ${state}` : state);

/** Returns each column's `x` and `width`. A column is as wide as its longest text. */
function measureColumns(nodes) {
  const widths = [];
  for (const node of nodes) {
    const needed = Math.max(textWidth(node.label, "600 13.5px"), textWidth(stateText(node), "12px")) + 2 * PADDING;
    widths[node.column] = Math.max(widths[node.column] ?? MIN_WIDTH, needed);
  }
  let end = -COLUMN_GAP;
  return Array.from(widths, (width = MIN_WIDTH) => {
    end += COLUMN_GAP + width;
    return { x: end - width, width, end };
  });
}

/** Creates a layout position for each node. An edge reserves a lane in each column that it spans, so that it crosses no node. */
function connect(nodes) {
  const places = new Map();
  const at = (node, column) => {
    const key = `${column} ${node.id}`;
    const isLane = column !== node.column;
    if (!places.has(key)) {
      places.set(key, { node, column, isLane, y: 0, height: isLane ? 0 : HEIGHT, before: [], after: [] });
      if (isLane) join(at(node, column - 1), places.get(key));
    }
    return places.get(key);
  };
  const join = (from, to) => {
    from.after.push(to);
    to.before.push(from);
  };
  for (const node of nodes) {
    const place = at(node, node.column);
    for (const from of node.from) join(at(from, node.column - 1), place);
  }
  return [...places.values()];
}

/** Moves a column's positions as close as possible to their neighbors on one side, without overlap. */
function align(column, side) {
  for (const place of column) place.wanted = place[side].length ? mean(place[side].map(({ y }) => y)) : place.y;
  column.sort((one, other) => one.wanted - other.wanted);
  let free = -Infinity;
  for (const place of column) {
    place.y = Math.max(place.wanted, free + place.height / 2);
    free = place.y + place.height / 2 + GAP;
  }
  const shift = mean(column.map(({ y, wanted }) => y - wanted));
  for (const place of column) place.y -= shift;
}

/** Stacks the connected components vertically, and returns the total height. */
function arrange(places) {
  const left = new Set(places);
  let top = 32;
  for (const first of left) {
    const part = new Set([first]);
    const columns = [];
    for (const place of part) {
      left.delete(place);
      columns[place.column] = [...(columns[place.column] || []), place];
      for (const other of [...place.before, ...place.after]) part.add(other);
    }
    for (const side of ["before", "after", "before", "after", "before"]) {
      for (const column of columns) if (column) align(column, side);
      columns.reverse();
    }
    const shift = top - Math.min(...[...part].map(({ y, height }) => y - height / 2));
    for (const place of part) {
      place.y += shift;
      top = Math.max(top, place.y + place.height / 2 + GAP);
    }
  }
  return top;
}

function edge(from, to, columns) {
  const [start, end] = [columns[from.column].end, columns[to.column].x];
  const middle = (start + end) / 2;
  const tip = to.isLane ? `h${columns[to.column].width + 6}` : "h5m-5 -4l5 4l-5 4";
  return h("path", { class: from.node.tone, d: `M${start} ${from.y}C${middle} ${from.y} ${middle} ${to.y} ${end - 6} ${to.y}${tip}` });
}

function box({ node, y }, { x, width }) {
  const { id, kind, label, state, tone, open } = node;
  const name = `${kind} ${label}: ${state}`;
  const onkeydown = (event) => { if (event.key === "Enter") open(); };
  return h("g", { key: id, class: `${kind} ${tone}`, transform: `translate(${x} ${y - HEIGHT / 2})`, role: "link", tabindex: "0", "aria-label": name, onclick: open, onkeydown },
    h("title", {}, name),
    h("rect", { width, height: HEIGHT, rx: kind === "source" ? HEIGHT / 2 : 7 }),
    h("text", { x: PADDING, y: 21 }, label),
    h("text", { x: PADDING, y: 38 }, stateText(node)));
}

/** Renders the graph. Each node has a `column`, and `from`, its predecessors in earlier columns. */
export function graph(nodes) {
  const places = connect(nodes);
  const height = arrange(places);
  const columns = measureColumns(nodes);
  const width = columns.at(-1).end + 8;
  const heading = (kind) => {
    const starts = nodes.filter((node) => node.kind === kind).map(({ column }) => columns[column].x);
    return starts.length ? h("text", { x: Math.min(...starts), y: 16 }, `${kind}s`) : null;
  };
  return h("div", { class: "graph wide", key: "graph" }, h("svg", { width, height, viewBox: `-4 0 ${width} ${height}` },
    ["source", "task", "target"].map(heading),
    places.map((to) => to.before.map((from) => edge(from, to, columns))),
    places.filter(({ isLane }) => !isLane).map((place) => box(place, columns[place.column]))));
}
