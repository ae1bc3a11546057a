// The review pages: viewed marks, layouts, context, line comments, shortcuts and live updates.
// The server renders and escapes all content. No shortcut accepts or merges anything.
const MAX_VIEWED_MARKS = 5000;
const find = (selector, root = document) => root.querySelector(selector);
const findAll = (selector, root = document) => [...root.querySelectorAll(selector)];
const findLink = (file) => find(`.file-list a[href="#${file.id}"]`);
const isEdited = (field) => field.value.trim() !== field.defaultValue.trim();
const listComments = () => findAll(".diff textarea").filter(isEdited);
const hasUnsentText = (sentForm) =>
  findAll(":is(#decision, #changes) textarea").some((field) => field.form !== sentForm && isEdited(field));
let currentFile, selectedAtY, latestPage, isSubmitting;

// Preferences last only as long as the page if the browser refuses to store them.
const unstored = {};
function load(name) {
  try { return unstored[name] ?? localStorage.getItem(name); } catch { return null; }
}
function store(name, value) {
  try { localStorage.setItem(name, value); } catch { unstored[name] = value; }
}

function setLayout(layout) {
  store("layout", layout);
  document.body.classList.toggle("split", layout === "split");
  for (const button of findAll("[data-layout]")) button.ariaPressed = button.dataset.layout === layout;
}

function setOpen(file, isOpen) {
  find(".fold", file).ariaExpanded = isOpen;
  find(".diff", file).hidden = !isOpen;
}

function toggleOpen(file) {
  setOpen(file, find(".diff", file).hidden);
  selectFile(file, file.getBoundingClientRect().top < 0);
}

// A key depends on the file's content, so a file that changes loses its mark.
const loadMarks = () => load("viewed")?.split(" ") ?? [];

function showMarks() {
  const marks = new Set(loadMarks());
  const files = findAll(".file");
  const links = findAll(".file-list a");
  if (!files.length) return;
  files.forEach((file, index) => {
    const isViewed = marks.has(file.dataset.key);
    if (isViewed !== file.classList.contains("is-viewed")) setOpen(file, !isViewed);
    for (const element of [file, links[index]]) element.classList.toggle("is-viewed", isViewed);
    find(".viewed input", file).checked = isViewed;
  });
  const count = findAll(".file.is-viewed").length;
  find(".toolbar progress").value = count;
  find("#viewed-count").textContent = `${count} / ${files.length} viewed`;
}

function toggleViewed(file) {
  const isViewed = !file.classList.contains("is-viewed");
  const marks = loadMarks().filter((key) => key !== file.dataset.key);
  if (isViewed) marks.push(file.dataset.key);
  store("viewed", marks.slice(-MAX_VIEWED_MARKS).join(" "));
  const isScrolledPast = file.getBoundingClientRect().top < 0;
  showMarks();
  selectFile(file, isScrolledPast);
  return isViewed;
}

function selectFile(file, shouldScroll = true) {
  for (const element of findAll(".viewer [aria-current]")) element.ariaCurrent = null;
  currentFile = file;
  if (!file) return;
  file.ariaCurrent = findLink(file).ariaCurrent = "true";
  if (shouldScroll) {
    file.scrollIntoView();
    file.focus({ preventScroll: true });
  }
  selectedAtY = scrollY;
}

function moveSelection(step) {
  const files = findAll(".file");
  selectFile(files[files.indexOf(currentFile) + step] ?? currentFile);
}

// The last files cannot reach the top of the window, so only the user's scrolling changes the selection.
addEventListener("scroll", () => {
  const toolbar = find(".toolbar")?.getBoundingClientRect();
  if (!toolbar || scrollY === selectedAtY) return;
  const isInView = (file) => file.getBoundingClientRect().bottom > toolbar.bottom + 16;
  selectFile(toolbar.top < 1 ? findAll(".file").find(isInView) : undefined, false);
});

async function loadLines(button) {
  const gap = button.closest(".gap");
  const file = gap.closest(".file");
  if (gap.ariaBusy) return;
  gap.ariaBusy = "true";
  let problem = "The lines could not be loaded. Check that the dashboard is running, and try again.";
  try {
    const reply = await fetch(`/changes/${file.dataset.key}?${find(".viewer").dataset.scope}&${button.dataset.load}`);
    if (reply.ok) {
      const { body } = new DOMParser().parseFromString(await reply.text(), "text/html");
      const successor = findAll("[data-load]", body).find((other) => other.title === button.title);
      const hadFocus = gap.contains(document.activeElement);
      gap.replaceWith(...body.children);
      enableComments(file);
      if (hadFocus) (successor ?? file).focus({ preventScroll: true });
      return;
    }
    if (reply.status === 404) problem = "This version of the file is not available. Reload the page.";
  } catch { /* The message below also covers a server that has stopped. */ }
  gap.ariaBusy = null;
  Object.assign(find(".label", gap), { role: "alert", className: "label bad", textContent: problem });
}

// Each file has one tab stop for comments, from which the arrow keys reach the other lines.
function enableComments(file) {
  const canComment = Boolean(find("#feedback"));
  findAll("[data-comment]", file).forEach((button, index) => {
    button.disabled = !canComment;
    button.tabIndex = index ? -1 : 0;
  });
}

function openComment(button) {
  let field = find("textarea", button.parentNode);
  if (!field) {
    field = button.parentNode.appendChild(document.createElement("textarea"));
    field.name = button.dataset.comment;
    field.ariaLabel = button.ariaLabel;
    field.placeholder = "Your comment is sent with “Request changes”.";
    field.setAttribute("form", "feedback");
  }
  field.focus();
}

function countComments() {
  const count = listComments().length;
  find("#comment-count")?.replaceChildren(count ? ` (${count})` : "");
  find("#pending-comments")?.replaceChildren(count ? `Includes ${count} line comment${count > 1 ? "s" : ""}.` : "");
}

function showActions() {
  if (listComments().length) find("#feedback").closest("details").open = true;
  scrollTo(0, 0);
  find("#decision").focus();
}

function openLinkedFile(link) {
  const file = find(link.hash);
  setOpen(file, true);
  selectFile(file);
}

const CLICK_HANDLERS = {
  "[data-layout]": (button) => setLayout(button.dataset.layout),
  "[data-load]": loadLines,
  "[data-comment]:enabled": openComment,
  ".fold": (button) => toggleOpen(button.closest(".file")),
  "a[href^='#file-']": openLinkedFile,
  "a[href='#decision']": showActions,
  "#outdated button": showLatest,
};

document.addEventListener("click", (event) => {
  if (event.target.closest(".file")) selectFile(event.target.closest(".file"), false);
  for (const [selector, handle] of Object.entries(CLICK_HANDLERS)) {
    const element = event.target.closest(selector);
    if (!element) continue;
    event.preventDefault();
    handle(element);
  }
});

document.addEventListener("input", ({ target }) => {
  if (target.matches(".viewed input")) toggleViewed(target.closest(".file"));
  if (target.matches(".diff textarea")) countComments();
  if (target.id !== "file-filter") return;
  // Only the list is filtered, so that a forgotten filter cannot hide a change.
  for (const link of findAll(".file-list a")) {
    link.parentNode.hidden = !link.title.toLowerCase().includes(target.value.toLowerCase());
  }
});

// Without a selection, a shortcut for a file first shows the file that it would act on.
const withFile = (act) => () => (currentFile ? act(currentFile) : moveSelection(1));
const SHORTCUTS = {
  j: () => moveSelection(1),
  k: () => moveSelection(-1),
  v: withFile((file) => toggleViewed(file) && moveSelection(1)),
  x: withFile(toggleOpen),
  e: withFile((file) => findAll("[data-load^='expand=all'], .unloaded button", file).forEach(loadLines)),
  c: withFile((file) => find(".changed [data-comment]", file)?.focus()),
  t: () => find("#file-filter")?.focus(),
  s: () => setLayout(load("layout") === "split" ? "unified" : "split"),
  n: () => find("a[rel=next]")?.click(),
  p: () => find("a[rel=prev]")?.click(),
  a: showActions,
  "?": () => find("#shortcuts").togglePopover(),
};

function handleKeyInField(field, key) {
  if (key === "Enter" && field.id === "file-filter") find(".file-list li:not([hidden]) a")?.click();
  if (key !== "Escape") return;
  field.blur();
  if (!field.matches(".diff textarea")) return;
  find("button", field.parentNode).focus();
  if (!isEdited(field)) field.remove();
}

document.addEventListener("keydown", (event) => {
  const { target, key } = event;
  if (event.ctrlKey || event.metaKey || event.altKey || event.isComposing) return;
  if (target.matches("textarea, select, input:not([type=checkbox])")) return handleKeyInField(target, key);
  const step = { ArrowDown: 1, ArrowUp: -1 }[key];
  if (step && target.matches("[data-comment]")) {
    const buttons = findAll("[data-comment]", target.closest(".file"));
    buttons[buttons.indexOf(target) + step]?.focus();
  } else if (key === "Enter" && target.type === "checkbox") {
    target.click(); // The browser would submit the form, which starts the merge.
  } else if (key in SHORTCUTS) {
    SHORTCUTS[key]();
  } else {
    return;
  }
  event.preventDefault();
});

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
const wouldLoseText = () => findAll(":is(#decision, #changes) textarea").filter(isEdited)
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
  const comments = listComments();
  const oldFiles = findAll(".file");
  const position = scrollY;
  find("#changes").replaceWith(find("#changes", latestPage).cloneNode(true));
  for (const file of oldFiles) document.getElementById(file.id)?.replaceWith(file);
  const feedback = find("#feedback textarea");
  for (const field of comments.filter((comment) => feedback && !comment.isConnected)) {
    feedback.value += `\n\nOn an earlier version: ${field.value}`;
    feedback.closest("details").open = true;
  }
  scrollTo(0, position);
  selectFile(currentFile?.isConnected ? currentFile : undefined, false);
}

function showLatest() {
  if (wouldLoseText() && !confirm("The text that you typed can no longer be sent. Discard it?")) return;
  find("#outdated").hidden = true;
  replaceDecision();
  if (hasNewChanges()) replaceChanges();
  initialize();
}

document.addEventListener("refreshed", ({ detail: page }) => {
  if (!find("#decision", page)) return;
  latestPage = page;
  const isUnderReview = find("#decide") && find("#decide", page);
  const mustWait = wouldLoseText() || (hasNewChanges() && (isUnderReview || listComments().length));
  find("#outdated").hidden = !mustWait;
  if (!mustWait && (hasNewChanges() || shownDecision !== describeDecision(page))) showLatest();
});

function initialize() {
  setLayout(load("layout") ?? "unified");
  showMarks();
  findAll(".file").forEach(enableComments);
  countComments();
}

addEventListener("storage", showMarks);
initialize();
