// Keeps a page current. The server renders it again after each change, and idiomorph morphs the open
// page into the result. Without scripts the dashboard still works, but does not update itself.
//
// An update keeps open <details>, edited fields and the focus. It matches elements by id, so a form's
// id must name its subject. A form without one is identified by its action and its hidden fields.
// Text that was typed into a form that has gone is shown in #notices, which no update changes.
//
// An element with `data-version` is under review. If its version changes, all such elements stay as
// they are until the user asks for the latest.
export const find = (selector, root = document) => root.querySelector(selector);
export const findAll = (selector, root = document) => [...root.querySelectorAll(selector)];
export const parsePage = (html) => new DOMParser().parseFromString(html, "text/html");

const REFRESH_MS = 20_000; // Ages and "today" change without any event.
const SLOW_MS = 10_000;
const ATTENTION_MS = 120_000;
const STOPPED = "the dashboard has stopped, or you have logged out; run “peer web”";

let address = location.href; // It is null on a page that answers a form.
let stream, heldPage, isRefreshQueued;
let updates = Promise.resolve();
let lastInputAt = Date.now();
const problems = { sync: "", refresh: "" };

export function isEdited(field) {
  if (field.matches("[type=checkbox], [type=radio]")) return field.checked !== field.defaultChecked;
  if (field.matches("select")) return field.selectedIndex !== Math.max([...field].findIndex((option) => option.defaultSelected), 0);
  return field.matches("input, textarea") && field.value !== field.defaultValue;
}

export const listUnsentTexts = (root = document) =>
  findAll("textarea, input:is(:not([type]), [type=text])", root)
    .filter((field) => isEdited(field) && field.value.trim() && !field.form?.ariaBusy);

// A field named "id" hides the property `id` of its form, so this uses attributes.
function assignIds(page) {
  const counts = new Map();
  const assign = (element, ...parts) => {
    if (element.hasAttribute("id")) return;
    const id = encodeURIComponent(JSON.stringify(parts));
    counts.set(id, (counts.get(id) ?? 0) + 1);
    element.setAttribute("id", id + counts.get(id));
  };
  for (const form of page.forms) {
    const fixed = findAll("[type=hidden]:not([name=form])", form).map((field) => field.value);
    assign(form, form.getAttribute("action"), fixed);
    for (const field of form.elements) {
      const value = field.matches("button, [type=checkbox], [type=radio]") && field.value;
      assign(field, form.getAttribute("id"), field.name, value);
    }
  }
}

export function showNotice(templateId, ...content) {
  const notice = find(templateId).content.firstElementChild.cloneNode(true);
  find("div", notice).append(...content);
  find("button", notice).addEventListener("click", () => notice.remove());
  find("#notices").append(notice);
}

// A confirmation describes one moment, so it stays only as long as it takes to read, and a warning
// longer. A failure remains true, so it has a button instead, and outlasts later confirmations.
function confirmBriefly(confirmation) {
  for (const earlier of findAll("#confirmation > :not(:has(.dismiss))")) earlier.remove();
  find("#confirmation").prepend(confirmation);
  const button = find(".dismiss", confirmation);
  if (button) return button.addEventListener("click", () => confirmation.remove());
  confirmation.addEventListener("click", () => getSelection().isCollapsed && confirmation.remove());
  const readingMs = (6_000 + 30 * confirmation.textContent.length) * (confirmation.matches(".has-problem") ? 3 : 1);
  const expire = () => (document.hidden || confirmation.matches(":focus") ? setTimeout(expire, readingMs) : confirmation.remove());
  setTimeout(expire, readingMs);
}

function hasNewVersion(part, page) {
  const version = page.getElementById(part.id)?.dataset.version;
  if (!part.dataset.version || version === part.dataset.version) return false;
  return Boolean(version) || listUnsentTexts(part).some((field) => !page.getElementById(field.id));
}

function morph(page, { isRequested = false } = {}) {
  assignIds(page);
  const isHeld = !isRequested && findAll("[data-version]").some((part) => hasNewVersion(part, page));
  heldPage = isHeld ? page.cloneNode(true) : null;
  find("#outdated").hidden = !isHeld;
  const texts = listUnsentTexts();
  const focused = document.activeElement;
  const isKept = (node) =>
    isEdited(node) || node.matches("#notices, #confirmation, [name=form]") || (isHeld && node.matches("[data-version]"));
  document.title = page.title;
  Idiomorph.morph(document.body, page.body, {
    callbacks: {
      beforeNodeMorphed: (node) => !(node instanceof Element && isKept(node)),
      beforeNodeRemoved: (node) => !node.classList?.contains("field-error"),
      beforeAttributeUpdated: (name) => !["open", "aria-busy", "aria-invalid", "aria-errormessage"].includes(name),
    },
  });
  if (focused?.isConnected && focused !== document.activeElement) focused.focus({ preventScroll: true });
  for (const field of texts) if (!field.isConnected) showNotice("#unsent-text", field.value);
  document.dispatchEvent(new Event("morphed"));
}

function reportProblem(source, problem) {
  problems[source] = problem;
  const first = problems.sync || problems.refresh;
  const text = first && `This page may be out of date: ${first.replace(/\.$/, "")}.`;
  if (find("#sync").textContent !== text) find("#sync").textContent = text;
}

// A page that was left open must not mark messages as read, or the phone would miss them.
const isUnattended = () => document.hidden || Date.now() - lastInputAt > ATTENTION_MS;

async function fetchPage() {
  const timer = setTimeout(reportProblem, SLOW_MS, "refresh", "the dashboard does not answer");
  try {
    const headers = isUnattended() ? { "x-unattended": "1" } : {};
    const reply = await fetch(address, { headers, signal: AbortSignal.timeout(6 * SLOW_MS) });
    const page = parsePage(await reply.text());
    const [error, shownError] = [page, document].map((each) => (find("main > h1 + p", each) ?? each.body).textContent);
    reportProblem("refresh", reply.ok || error === shownError ? "" : error);
    return reply.ok ? page : null;
  } catch {
    reportProblem("refresh", STOPPED);
    return null;
  } finally {
    clearTimeout(timer);
  }
}

// Updates run one at a time, so that an older rendering never replaces a newer one.
const enqueue = (update) => (updates = updates.then(update).catch((error) => {
  reportProblem("refresh", "it could not be updated; reload it");
  reportError(error);
}));

function refresh() {
  if (isRefreshQueued || document.hidden) return;
  isRefreshQueued = true;
  enqueue(async () => {
    isRefreshQueued = false;
    const page = address && (await fetchPage());
    if (page) morph(page);
  });
}

// Without the form's id in the address bar, a reload does not repeat an old confirmation.
function replaceAddress() {
  const url = new URL(address);
  url.searchParams.delete("done");
  history.replaceState(null, "", url);
}

// Show the page to which a form leads. On the same page, the other forms and the list's position stay.
export function followForm(path, prepare) {
  const url = new URL(path, location);
  if (!address || url.pathname !== location.pathname) return location.assign(url);
  if (url.searchParams.size === 1 && !url.hash) {
    for (const [name, value] of new URLSearchParams(location.search)) url.searchParams.append(name, value);
  }
  return enqueue(async () => {
    address = url.href;
    replaceAddress();
    const page = await fetchPage();
    if (!page) return;
    const confirmation = find(".form-result", page);
    prepare(page);
    morph(page);
    if (confirmation) confirmBriefly(confirmation);
  });
}

// Show a further step with which the server has answered a form.
export const showStep = (page) => enqueue(() => {
  address = null;
  morph(page, { isRequested: true });
  scrollTo(0, 0);
});

// A browser allows only six connections per host, so a hidden page closes its stream.
function listen({ type }) {
  stream?.close();
  if (document.hidden || type === "pagehide") return;
  stream = new EventSource("/live?page=" + encodeURIComponent(location.pathname));
  stream.onmessage = refresh;
  stream.onopen = () => reportProblem("sync", "");
  stream.onerror = () => reportProblem("sync", STOPPED);
  stream.addEventListener("sync", (event) => reportProblem("sync", event.data));
}

assignIds(document);
if (new URL(address).searchParams.has("done")) replaceAddress();
if (find(".form-result")) confirmBriefly(find(".form-result"));
find("#outdated button").addEventListener("click", () => morph(heldPage, { isRequested: true }));
for (const type of ["visibilitychange", "pageshow", "pagehide"]) addEventListener(type, listen);
for (const type of ["keydown", "pointermove", "pointerdown", "wheel"]) {
  addEventListener(type, () => {
    const hasReturned = isUnattended();
    lastInputAt = Date.now();
    if (hasReturned) refresh();
  }, { passive: true });
}
// A browser does not reconnect a stream that the server has refused.
setInterval(() => (stream?.readyState === EventSource.CLOSED ? listen({}) : refresh()), REFRESH_MS);
