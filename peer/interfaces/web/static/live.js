// Live updates: when the server reports a change, fetch the page again and replace the parts that
// differ. Without this script the page still works, but does not update itself.
let stream, isRefreshing, isRefreshQueued;

// Every rendering gives each form a new id, which must not count as a change.
const withoutFormIds = (part) => part.outerHTML.replace(/name="form" value="\w+"/g, "");

// A part with a version changes only with it.
const describe = (part) => part.dataset.version ?? withoutFormIds(part);

// Never replace a part that the user is typing in or has expanded.
const isInUse = (part) =>
  part.contains(document.activeElement) || part.querySelector("details[open]") ||
  [...part.querySelectorAll("input, textarea")].some((field) => field.value !== field.defaultValue);

async function refresh() {
  if (isRefreshing) { isRefreshQueued = true; return; }
  isRefreshing = true;
  try {
    const reply = await fetch(location.href);
    if (reply.ok) {
      const page = new DOMParser().parseFromString(await reply.text(), "text/html");
      document.title = page.title;
      for (const part of page.querySelectorAll("[data-live]")) {
        const old = document.getElementById(part.id);
        if (old && !isInUse(old) && describe(old) !== describe(part)) old.replaceWith(part);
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

document.addEventListener("visibilitychange", listen);
addEventListener("pagehide", () => { stream?.close(); stream = null; });
addEventListener("pageshow", listen);
document.addEventListener("keydown", (event) => {
  const field = document.querySelector(".main-form textarea, .main-form input:not([type=hidden])");
  if (event.key !== "/" || !field || event.target.closest("input, textarea, select")) return;
  field.focus();
  event.preventDefault();
});
