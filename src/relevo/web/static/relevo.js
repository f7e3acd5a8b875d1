// Polls for changes to a page and applies only those, updates relative times, and shows the tooltips of charts.
//
// This script is independent of the content of a page. base.html documents the data attributes that it reads. A part is updated
// line by line (live_updates.py), and then element by element, so that the selection, the focus and a click in progress are
// preserved.
"use strict";
const page = document.body.dataset;

// -- ages -------------------------------------------------------------------------------------------------------------------

const units = [["d", 86400], ["h", 3600], ["min", 60], ["s", 1]];
const span = (seconds) => { // same format as observe.explain
  const at = units.findIndex(([, size]) => seconds >= size);
  if (at < 0) return "0 s";
  const [name, size] = units[at], next = units[at + 1];
  const first = `${Math.floor(seconds / size)} ${name}`;
  return next ? `${first} ${Math.floor((seconds % size) / next[1])} ${next[0]}` : first;
};
const skew = page.now - Date.now() / 1000; // the browser's clock may be wrong
const two = (number) => String(number).padStart(2, "0");
const day = (date) => `${date.getFullYear()}-${two(date.getMonth() + 1)}-${two(date.getDate())}`;
const clock = (date) => [date.getHours(), date.getMinutes(), date.getSeconds()].map(two).join(":");
const age = () => {
  const now = Date.now() / 1000 + skew, today = day(new Date(now * 1000));
  for (const time of document.querySelectorAll("[data-at]")) {
    const date = new Date(time.dateTime ?? time.dataset.at * 1000), whole = `${day(date)} ${clock(date)}`;
    const text = time.dataset.form
      .replace("{}", span(now - time.dataset.at))
      .replace("{clock}", day(date) === today ? clock(date) : whole)
      .replace("{minute}", clock(date).slice(0, 5));
    if (time.dateTime && time.title !== whole) time.title = whole;
    if (time.textContent !== text) time.textContent = text; // a selection ends where a text is set, even to the same
  }
};

// -- changes ----------------------------------------------------------------------------------------------------------------

// Make one node like another. What is equal stays the same node, so that selections, focus and clicks survive.
const match = (present, latest) => {
  if (present.nodeName !== latest.nodeName) return present.replaceWith(latest);
  if (present.nodeType !== Node.ELEMENT_NODE) {
    if (present.data !== latest.data) present.data = latest.data;
    return;
  }
  const isSameTime = present.dataset.at && present.dataset.at === latest.dataset.at;
  for (const {name} of [...present.attributes]) {
    const isSetHere = name === "open" || (name === "title" && isSameTime); // by the user on <details>, or by age()
    if (!latest.hasAttribute(name) && !isSetHere) present.removeAttribute(name);
  }
  for (const {name, value} of latest.attributes) if (present.getAttribute(name) !== value) present.setAttribute(name, value);
  if (isSameTime) return; // age() maintains its text
  if (latest.firstElementChild?.dataset.key) return arrange(present, [...latest.children]);
  const [before, after] = [[...present.childNodes], [...latest.childNodes]];
  after.forEach((child, place) => (place < before.length ? match(before[place], child) : present.append(child)));
  before.slice(after.length).forEach((child) => child.remove());
};
// Match children by their keys, and move as few of them as possible.
const arrange = (table, latest) => {
  const keys = new Set(latest.map((row) => row.dataset.key));
  for (const row of [...table.children]) if (!keys.has(row.dataset.key)) row.remove();
  const rows = new Map([...table.children].map((row) => [row.dataset.key, row]));
  let next = table.firstElementChild;
  for (const newer of latest) {
    const row = rows.get(newer.dataset.key);
    if (!row) {
      table.insertBefore(newer, next);
      continue;
    }
    if (next !== row && next?.nextElementSibling === row) { // the preceding row has moved down
      table.append(next);
      next = row;
    }
    if (next === row) next = row.nextElementSibling;
    else table.insertBefore(row, next);
    match(row, newer);
  }
};

const texts = {}; // the lines of each part, as the node has sent them
const show = (name) => {
  const part = document.getElementById(name);
  if (!part) return;
  const latest = part.cloneNode(false), focused = document.activeElement;
  latest.innerHTML = texts[name].join("\n");
  match(part, latest);
  if (focused !== document.activeElement && focused.isConnected) focused.focus({preventScroll: true}); // its row has moved
};
let seen = "";
const change = ({at, version, parts = {}, edits = {}}) => {
  if (version !== page.version) return location.reload(); // the node was upgraded
  for (const [name, html] of Object.entries(parts)) texts[name] = html.split("\n");
  for (const [name, changed] of Object.entries(edits)) for (const [from, count, lines] of changed) texts[name].splice(from, count, ...lines);
  [...Object.keys(parts), ...Object.keys(edits)].forEach(show);
  const title = document.querySelector("[data-title]")?.dataset.title;
  if (title && document.title !== title) document.title = title;
  seen = at;
  age();
};

// -- chart tooltips ---------------------------------------------------------------------------------------------------------

// The tooltip is outside the updated parts, so that an update does not remove it.
const element = (name, properties) => Object.assign(document.createElement(name), properties);
const tooltip = element("div", {className: "tooltip", role: "status", hidden: true});
const crosshair = element("div", {className: "crosshair", hidden: true});
document.body.append(crosshair, tooltip);
let point = -1;
const numbers = (text) => text.split(" ").filter(Boolean).map(Number);
const hideTooltip = () => {
  tooltip.hidden = crosshair.hidden = true;
  point = -1;
};
// choose(positions, plot) returns the index of the point. Positions are percentages of the width of the plot.
const showTooltip = (chart, choose) => {
  const positions = numbers(chart?.dataset.positions ?? "");
  if (!positions.length) return hideTooltip();
  const plot = chart.querySelector(".plot").getBoundingClientRect();
  point = choose(positions, plot);
  const rows = element("ul");
  for (const entry of chart.querySelectorAll("[data-values]")) {
    const value = entry.dataset.values.split("|")[point];
    rows.append(element("li", {className: entry.className, textContent: `${entry.textContent}: ${value}`}));
  }
  tooltip.replaceChildren(element("b", {textContent: clock(new Date(numbers(chart.dataset.times)[point] * 1000))}), rows);
  tooltip.hidden = crosshair.hidden = false;
  const x = plot.left + (plot.width * positions[point]) / 100, top = `${plot.top + scrollY}px`;
  const left = positions[point] < 50 ? x + 12 : Math.max(0, x - 12 - tooltip.offsetWidth);
  Object.assign(crosshair.style, {left: `${x + scrollX}px`, top, height: `${plot.height}px`});
  Object.assign(tooltip.style, {left: `${left + scrollX}px`, top});
};
const followPointer = ({target, clientX}) => showTooltip(target.closest?.(".chart"), (positions, plot) => {
  const distances = positions.map((position) => Math.abs(plot.left + (plot.width * position) / 100 - clientX));
  return distances.indexOf(Math.min(...distances));
});
addEventListener("pointermove", followPointer);
addEventListener("pointerdown", followPointer);
addEventListener("focusout", hideTooltip);
addEventListener("keydown", (event) => {
  const step = {ArrowLeft: -1, ArrowRight: 1}[event.key];
  if (event.key === "Escape") hideTooltip();
  if (!step || event.altKey || !event.target.matches(".chart")) return;
  event.preventDefault();
  showTooltip(event.target, ({length}) => (point < 0 ? length - 1 : Math.min(length - 1, Math.max(0, point + step))));
});

// -- polling ----------------------------------------------------------------------------------------------------------------

const INTERVAL = 1000, TIMEOUT = 5000; // milliseconds
const RATE = 2.5; // bytes a millisecond: a page with large updates polls less often
const stale = (is) => { document.querySelector(".stale").hidden = !is; };
let timer, polling = false;
const poll = async () => {
  if (polling || document.hidden) return; // a hidden tab resumes polling when it becomes visible
  clearTimeout(timer);
  polling = true;
  let pause = INTERVAL;
  try {
    const answer = await fetch(`${page.live}&seen=${seen}`, {signal: AbortSignal.timeout(TIMEOUT)});
    if (answer.status === 401 || answer.status === 404) return location.reload(); // the reloaded page shows the error
    if (!answer.ok) throw new Error(answer.statusText);
    change(await answer.json());
    pause = Math.max(INTERVAL, answer.headers.get("content-length") / RATE);
    stale(false);
  } catch {
    stale(true);
  }
  polling = false;
  timer = setTimeout(poll, pause);
};
if (page.live) {
  document.addEventListener("visibilitychange", poll);
  addEventListener("pageshow", poll); // also when a page is restored from the back/forward cache
}
addEventListener("keydown", (event) => {
  if (event.key !== "/" || event.ctrlKey || event.metaKey || event.target.matches("input")) return;
  event.preventDefault();
  document.getElementById("search").focus();
});
addEventListener("formdata", ({target, formData}) => { // times such as "3:12" are in the user's time zone
  if (target.id === "period") formData.set("zone", -new Date().getTimezoneOffset());
}, true);
setInterval(age, 1000);
age();
