// The review pages: live updates that lose no typed text. The server renders and escapes all content.
const find = (selector, root = document) => root.querySelector(selector);
const findAll = (selector, root = document) => [...root.querySelectorAll(selector)];
const isEdited = (field) => field.value.trim() !== field.defaultValue.trim();
const hasUnsentText = (sentForm) =>
  findAll("#decision textarea").some((field) => field.form !== sentForm && isEdited(field));
let latestPage, isSubmitting;

document.addEventListener("submit", (event) => {
  const { confirm: question } = event.target.dataset;
  const warning = hasUnsentText(event.target) ? "This does not send all the text that you typed. Discard it?" : question;
  isSubmitting = !warning || confirm(warning);
  if (!isSubmitting) event.preventDefault();
});
addEventListener("beforeunload", (event) => {
  if (!isSubmitting && hasUnsentText()) event.preventDefault();
});

// Live updates. The forms in #decision name the commits in #changes, so both are replaced together,
// and code that is under review is replaced only on request.
const describeDecision = (page) => find("#decision", page).innerHTML.replace(/name="form" value="\w+"/g, "");
const hasNewChanges = () => find("#changes").dataset.version !== find("#changes", latestPage).dataset.version;
const wouldLoseText = () => findAll("#decision textarea").filter(isEdited)
  .some((field) => !latestPage.getElementById(field.id || "feedback"));
let shownDecision = describeDecision(document);

function replaceDecision() {
  const old = find("#decision");
  const focusedId = old.contains(document.activeElement) && document.activeElement.id;
  shownDecision = describeDecision(latestPage);
  old.replaceWith(find("#decision", latestPage).cloneNode(true));
  // The ID of an acceptance has the digest of its subject, so a tick never passes to other content.
  for (const control of findAll(":is(input, textarea, details)[id]", old)) {
    const successor = document.getElementById(control.id);
    if (!successor) continue;
    if (control.matches("details")) successor.open = control.open;
    else if (control.type === "checkbox") successor.checked = control.checked;
    else if (isEdited(control)) successor.replaceWith(control);
  }
  if (focusedId) document.getElementById(focusedId)?.focus({ preventScroll: true });
}

function replaceChanges() {
  const position = scrollY;
  find("#changes").replaceWith(find("#changes", latestPage).cloneNode(true));
  scrollTo(0, position);
}

function showLatest() {
  if (wouldLoseText() && !confirm("The text that you typed can no longer be sent. Discard it?")) return;
  find("#outdated").hidden = true;
  replaceDecision();
  if (hasNewChanges()) replaceChanges();
}

document.addEventListener("refreshed", ({ detail: page }) => {
  if (!find("#decision", page)) return;
  latestPage = page;
  const isUnderReview = find("#decide") && find("#decide", page);
  const mustWait = wouldLoseText() || (hasNewChanges() && isUnderReview);
  find("#outdated").hidden = !mustWait;
  if (!mustWait && (hasNewChanges() || shownDecision !== describeDecision(page))) showLatest();
});

find("#outdated button").addEventListener("click", showLatest);
