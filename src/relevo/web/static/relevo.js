// Polls for changes to a page, applies only those, and updates relative times.
//
// This script is independent of the content of a page. base.html documents the data attributes that it reads. A section is updated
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
  for (const time of document.querySelectorAll("time[data-at]")) {
    const date = new Date(time.dateTime), whole = `${day(date)} ${clock(date)}`, ago = span(now - time.dataset.at);
    const text = time.dataset.form.replace("{}", ago).replace("{clock}", day(date) === today ? clock(date) : whole);
    if (time.title !== whole) time.title = whole;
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
  const counts = present.matches("time[data-at]") && present.dataset.at === latest.dataset.at;
  for (const {name} of [...present.attributes]) if (!latest.hasAttribute(name)) present.removeAttribute(name);
  for (const {name, value} of latest.attributes) if (present.getAttribute(name) !== value) present.setAttribute(name, value);
  if (counts) return; // its text is ours
  if (latest.firstElementChild?.dataset.key) return arrange(present, [...latest.children]);
  const [before, after] = [[...present.childNodes], [...latest.childNodes]];
  after.forEach((child, place) => (place < before.length ? match(before[place], child) : present.append(child)));
  before.slice(after.length).forEach((child) => child.remove());
};
// Rows have keys: each stays the same row wherever it goes, and only those move that have to.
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
    if (next !== row && next?.nextElementSibling === row) { // the one before it has left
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
  if (target.id === "when") formData.set("zone", -new Date().getTimezoneOffset());
}, true);
setInterval(age, 1000);
age();
