// Live updates: when the server reports a change, fetch the page again and replace the parts that
// differ. Without this script the page still works, but does not update itself.
let stream, isRefreshing, isRefreshQueued;

// A page that was left open must not mark mail as read, or the phone would miss it.
const ATTENTION_MS = 120_000;
let lastInputAt = Date.now();
const isUnattended = () => Date.now() - lastInputAt > ATTENTION_MS;
for (const type of ["keydown", "pointermove", "pointerdown", "wheel"]) {
  addEventListener(type, () => {
    const hasReturned = isUnattended();
    lastInputAt = Date.now();
    if (hasReturned) refresh();
  }, { passive: true });
}

// Every rendering gives each form a new id, which must not count as a change.
const withoutFormIds = (part) => part.outerHTML.replace(/name="form" value="\w+"/g, "");

// A part with a version changes only with it.
const describe = (part) => part.dataset.version ?? withoutFormIds(part);

const isEdited = (field) =>
  field.type === "checkbox" ? field.checked !== field.defaultChecked : field.value !== field.defaultValue;

// Never replace a part that the user is typing in or has expanded. The state of a kept
// <details> is carried over instead.
const isInUse = (part) =>
  (part.contains(document.activeElement) && !document.activeElement.matches("[data-kept] > summary, #chat a")) ||
  part.querySelector("details[open]:not([data-kept])") ||
  [...part.querySelectorAll("input, textarea")].some(isEdited);

function update(old, part) {
  for (const details of part.querySelectorAll("[data-kept]")) {
    details.open = (document.getElementById(details.id) ?? details).open;
  }
  if (describe(old) === describe(part)) return;
  const focused = old.querySelector("[data-kept]:focus-within");
  old.replaceWith(part);
  if (focused) document.getElementById(focused.id)?.firstElementChild.focus({ preventScroll: true });
}

async function refresh() {
  if (isRefreshing) { isRefreshQueued = true; return; }
  isRefreshing = true;
  try {
    const reply = await fetch(location.href, { headers: isUnattended() ? { "x-unattended": "1" } : {} });
    if (reply.ok) {
      const page = new DOMParser().parseFromString(await reply.text(), "text/html");
      document.title = page.title;
      for (const part of page.querySelectorAll("[data-live]")) {
        const old = document.getElementById(part.id);
        if (old && !isInUse(old)) update(old, part);
      }
      document.dispatchEvent(new CustomEvent("refreshed", { detail: page }));
    }
  } catch { /* The server has stopped. The event stream reconnects automatically. */ }
  isRefreshing = false;
  if (isRefreshQueued) { isRefreshQueued = false; refresh(); }
}

function showSyncProblem(problem) {
  document.getElementById("sync").textContent = problem && `This page may be out of date: ${problem}.`;
}

// A browser allows only six connections per host, so a hidden page closes its stream.
function listen() {
  if (document.hidden) { stream?.close(); stream = null; return; }
  if (stream) return;
  stream = new EventSource("/live?page=" + encodeURIComponent(location.pathname));
  stream.onmessage = refresh;
  stream.onopen = () => showSyncProblem("");
  stream.onerror = () => showSyncProblem("the dashboard has stopped, or you have logged out; run “peer web”");
  stream.addEventListener("sync", (event) => showSyncProblem(event.data));
}

// A draft outlasts the page's other forms and links, such as an approval.
for (const field of document.querySelectorAll("[data-draft]")) {
  const key = "draft:" + location.pathname;
  field.value ||= sessionStorage.getItem(key) ?? "";
  field.addEventListener("input", () => sessionStorage.setItem(key, field.value));
  field.form.addEventListener("submit", () => sessionStorage.removeItem(key));
  field.addEventListener("keydown", (event) => {
    if (event.key !== "Enter" || event.shiftKey || event.isComposing || matchMedia("(pointer: coarse)").matches) return;
    event.preventDefault();
    if (field.value.trim()) field.form.requestSubmit();
  });
  if (location.hash === "#sent") field.focus();
}

// The selected approvals are decided as they are, so one with a correction cannot be selected.
document.addEventListener("input", ({ target }) => {
  const checkbox = target.closest(".approval")?.querySelector("[form=selection]");
  if (!checkbox || target === checkbox) return;
  checkbox.disabled = [...checkbox.closest(".approval").querySelectorAll(".corrections [name]")].some(isEdited);
  checkbox.checked &&= !checkbox.disabled;
});

document.addEventListener("visibilitychange", listen);
addEventListener("pagehide", () => { stream?.close(); stream = null; });
addEventListener("pageshow", listen);
document.addEventListener("keydown", (event) => {
  const field = document.querySelector(".main-form textarea, .main-form input:not([type=hidden])");
  if (event.key !== "/" || !field || event.target.closest("input, textarea, select")) return;
  field.focus();
  event.preventDefault();
});
