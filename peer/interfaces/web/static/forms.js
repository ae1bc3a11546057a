// Submits forms without leaving the page, so that an error loses no text and no chosen file.
//
// The server answers with the page to show next, with a further step, or with an error page. The
// `#form-error` of that page appears beside the field that its `data-field` names. A form with
// `data-confirm` asks first, and one with `data-native` is left to the browser.
import { find, findAll, followForm, isEdited, listUnsentTexts, parsePage, showNotice, showStep } from "./page.js";

const NO_REPLY = "The dashboard has not answered, so this may or may not have been done. If it has stopped, run “peer web”. Then try again.";
const getDraftKey = (field) => `draft:${location.pathname}#${field.id}`;
let errorCount = 0;

// The server runs a form once for each id and input, so only a retry may keep the id.
function renewId(form) {
  const field = find("[name=form]", form);
  if (field) field.value = crypto.getRandomValues(new BigUint64Array(2)).join("");
}

function clearError(form) {
  for (const error of findAll(".field-error", form)) error.remove();
  for (const field of form.elements) field.ariaInvalid = null;
}

function showError(form, button, source) {
  if (!form.isConnected) {
    const texts = findAll("textarea, input:not([type])", form).filter(isEdited).map((field) => "\n" + field.value);
    return showNotice("#failed-form", ...source.childNodes, ...texts);
  }
  const error = Object.assign(document.createElement("p"), { id: `error-${++errorCount}`, className: "field-error", role: "alert" });
  error.append(...source.childNodes);
  const field = [...form.elements].find((each) => each.name && each.name === source.dataset.field && each.type !== "hidden");
  const control = field ?? (form.contains(button) ? button : findAll("button", form).at(-1));
  const anchor = control?.closest(".actions, label") ?? control;
  if (anchor !== form && form.contains(anchor)) anchor.after(error);
  else form.append(error);
  for (let part = error; (part = part.parentElement.closest("details"));) part.open = true;
  field?.setAttribute("aria-invalid", "true");
  field?.setAttribute("aria-errormessage", error.id);
  field?.focus({ preventScroll: true });
  error.scrollIntoView({ block: "nearest" });
}

// Text that was typed while the form was on its way has not been sent, so it stays.
function clearSent(form, sent) {
  const typed = findAll("textarea", form).map((field) => [field, field.value, sent.get(field.name) ?? ""]);
  form.reset();
  for (const [field, text, sentText] of typed) {
    if (text !== sentText) field.value = text.startsWith(sentText) ? text.slice(sentText.length) : text;
    saveDraft(field);
  }
}

// A browser uploads all files before it reads the server's refusal.
function findSizeError(fields) {
  const files = [...fields].filter(([, value]) => value instanceof File);
  const limit = document.body.dataset.maxUploadBytes;
  if (files.reduce((sum, [, file]) => sum + file.size, 0) <= limit) return null;
  const error = parsePage(`The files exceed ${limit >> 20} MiB; attach fewer or smaller ones`).body;
  error.dataset.field = files[0][0];
  return error;
}

async function submit(form, button) {
  const fields = new FormData(form, button);
  find(".form-result:not(:has(.dismiss))")?.remove(); // It would seem to be about this form.
  clearError(form); // An error may have added a field.
  const sizeError = findSizeError(fields);
  if (sizeError) return showError(form, button, sizeError);
  const body = form.enctype === "multipart/form-data" ? fields : new URLSearchParams(fields);
  const action = button?.getAttribute("formaction") ?? form.getAttribute("action");
  let reply, page;
  try {
    reply = await fetch(action, { method: "POST", body, headers: { "x-no-redirect": "1" } });
    page = parsePage(await reply.text());
  } catch {
    return showError(form, button, parsePage(NO_REPLY).body);
  }
  if (!reply.ok) return showError(form, button, find("#form-error", page) ?? page.body);
  if (!reply.headers.has("location")) return showStep(page);
  clearSent(form, fields);
  await followForm(reply.headers.get("location"), (next) => {
    renewId(form);
    const details = form.closest("details");
    const successor = next.getElementById(form.getAttribute("id"))?.closest("details");
    if (details) details.open = successor?.open ?? false;
    if (details?.open === false && details.contains(document.activeElement)) find("summary", details).focus();
  });
}

document.addEventListener("submit", async (event) => {
  const { target: form, submitter: button } = event;
  if ((button?.formMethod || form.getAttribute("method")) !== "post" || form.hasAttribute("data-native")) return;
  event.preventDefault();
  const question = form.getAttribute("data-confirm");
  if (form.ariaBusy || (question && !confirm(question))) return;
  form.ariaBusy = "true";
  await submit(form, button).finally(() => (form.ariaBusy = null));
});

// The second click of a double click could reach the button that has replaced the first one.
document.addEventListener("click", (event) => {
  if (event.detail > 1 && event.target.closest("form button")) event.preventDefault();
});

// A field with `data-draft` is a chat's: Enter sends it, and its text outlasts a visit to another page.
function saveDraft(field) {
  if (field.matches("[data-draft]")) sessionStorage.setItem(getDraftKey(field), field.value);
}
for (const field of findAll("[data-draft]")) field.value ||= sessionStorage.getItem(getDraftKey(field)) ?? "";
addEventListener("beforeunload", (event) => {
  if (listUnsentTexts().some((field) => field.matches("textarea:not([data-draft])"))) event.preventDefault();
});

// The selected approvals are decided as they are, so one with a correction cannot be selected.
function limitSelection() {
  for (const checkbox of findAll(".approval [form=selection]")) {
    checkbox.disabled = findAll(".corrections [name]", checkbox.closest(".approval")).some(isEdited);
    checkbox.checked &&= !checkbox.disabled;
  }
}
document.addEventListener("morphed", limitSelection);

document.addEventListener("input", ({ target: field }) => {
  saveDraft(field);
  limitSelection();
});

document.addEventListener("keydown", (event) => {
  const { target, key } = event;
  const mainField = find(".main-form textarea, .main-form input:not([type=hidden])");
  const sends = key === "Enter" && !event.shiftKey && !event.isComposing && !matchMedia("(pointer: coarse)").matches;
  if (sends && target.matches("[data-draft]")) {
    event.preventDefault();
    if (target.value.trim()) target.form.requestSubmit();
  } else if (key === "/" && mainField && !target.closest("input, textarea, select")) {
    event.preventDefault();
    mainField.focus();
  }
});
