// Live updates: when the server reports a change, fetch the page again and replace the parts that
// differ. Without this script the page still works, but does not update itself and
// offers no line comments.
let stream, isRefreshing, isRefreshQueued;

// Every rendering gives each form a new id, which must not count as a change.
const withoutFormIds = (part) => part.outerHTML.replace(/name="form" value="\w+"/g, "");

// A part with a version changes only with it, so collapsed files and comment fields survive.
const describe = (part) => part.dataset.version ?? withoutFormIds(part);

// Never replace a part that the user is typing in or has expanded.
const isInUse = (part) =>
  part.contains(document.activeElement) || part.querySelector("details[open]:not(.file)") ||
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

// A click on a line number in a diff opens a field below that line, as part of the review form.
document.addEventListener("click", (event) => {
  const button = event.target.closest("button[data-comment]");
  if (!button) return;
  let [field] = document.getElementsByName(button.dataset.comment);
  if (!field) {
    const line = button.closest("tr");
    const row = line.parentNode.insertRow(line.sectionRowIndex + 1);
    row.className = "remark";
    row.insertCell();
    field = row.insertCell().appendChild(document.createElement("textarea"));
    field.name = button.dataset.comment;
    field.ariaLabel = button.ariaLabel;
    field.placeholder = "Your comment is sent with “Request changes”.";
    field.setAttribute("form", "feedback");
  }
  field.focus();
});

// Only "Request changes" sends the review form, so the other buttons would discard its text.
document.addEventListener("submit", (event) => {
  const feedback = document.querySelector("form#feedback");
  if (!feedback || event.target === feedback) return;
  const hasText = [...feedback.elements].some((field) => field.type === "textarea" && field.value.trim());
  if (hasText && !confirm("Your comments have not been sent. Discard them?")) event.preventDefault();
});
