// The body of a function that lists the open page's layout faults, given the screen's width.

const [width] = arguments;
const CONTROLS = "a[href], button, input, select, textarea, summary";
const TOLERANCE_PX = 2;
const faults = [];

const isShown = (element) =>
  element.checkVisibility({ visibilityProperty: true, opacityProperty: true }) &&
  !element.closest(".visually-hidden, .skip-link, option");
const describe = (element) =>
  `<${element.localName}> "${(element.textContent.trim() || element.name || "").slice(0, 40)}"`;

function findAncestor(element, matches) {
  for (; element && element !== document.body; element = element.parentElement) {
    if (matches(getComputedStyle(element))) return element;
  }
  return null;
}

// Notices and bars that float above the page may cover a part of it for a time.
const isFloating = (element) =>
  !element.closest("header") && findAncestor(element, (style) => /fixed|sticky/.test(style.position));

function checkControl(control) {
  const scroller = findAncestor(control.parentElement, (style) => style.overflowX !== "visible");
  const { left, right } = control.getBoundingClientRect();
  const mayScroll = scroller && !scroller.closest("header");
  if (!mayScroll && (left < -TOLERANCE_PX || right > width + TOLERANCE_PX)) {
    return faults.push(`${describe(control)} is off the screen`);
  }
  if (width < 500 && control.matches("textarea, select, input:not([type=checkbox], [type=radio], [type=file])")) {
    // Safari on iOS zooms into a field with smaller text.
    if (parseFloat(getComputedStyle(control).fontSize) < 16) faults.push(`${describe(control)} has text under 16 px`);
  }
  control.scrollIntoView({ block: "center", inline: "center", behavior: "instant" });
  const box = control.getClientRects()[0];
  if (!box?.width) return;
  const stack = document.elementsFromPoint(box.left + box.width / 2, box.top + box.height / 2);
  const above = stack.slice(0, Math.max(stack.indexOf(control), 0));
  const cover = above.find((element) => !control.contains(element) && !element.closest("[role=status]"));
  if (cover) faults.push(`${describe(control)} is covered by ${describe(cover)}`);
}

// Returns the visible part of a line of text, and reports a cut that no ellipsis marks.
function clip(line, element) {
  let { left, right, top, bottom } = line;
  let isCutExpected = false;
  for (let parent = element; parent !== document.body; parent = parent.parentElement) {
    const style = getComputedStyle(parent);
    if (style.overflowX === "visible") continue;
    const box = parent.getBoundingClientRect();
    isCutExpected ||= style.textOverflow === "ellipsis" || /auto|scroll/.test(style.overflowX);
    if (!isCutExpected && (left < box.left - TOLERANCE_PX || right > box.right + TOLERANCE_PX)) {
      faults.push(`${describe(element)} is clipped`);
    }
    [left, right] = [Math.max(left, box.left), Math.min(right, box.right)];
    [top, bottom] = [Math.max(top, box.top), Math.min(bottom, box.bottom)];
  }
  return { left, right, top, bottom, element };
}

function listLines() {
  const lines = [];
  const walker = document.createTreeWalker(document.body, NodeFilter.SHOW_TEXT);
  const range = document.createRange();
  for (let node; (node = walker.nextNode()); ) {
    const element = node.parentElement;
    if (!node.data.trim() || !isShown(element) || element.matches("details:not([open])") || isFloating(element)) continue;
    range.selectNodeContents(node);
    for (const line of range.getClientRects()) lines.push(clip(line, element));
  }
  return lines.filter((line) => line.right > line.left && line.bottom > line.top);
}

function checkOverlaps(lines) {
  lines.sort((a, b) => a.top - b.top);
  lines.forEach((line, index) => {
    for (let next = index + 1; lines[next]?.top < line.bottom - 2 * TOLERANCE_PX; next++) {
      const other = lines[next];
      const shared = Math.min(line.right, other.right) - Math.max(line.left, other.left);
      if (shared > TOLERANCE_PX && other.element !== line.element && !line.element.closest("h1")) {
        faults.push(`${describe(other.element)} overlaps ${describe(line.element)}`);
      }
    }
  });
}

const pageWidth = document.documentElement.scrollWidth;
if (pageWidth > width) faults.push(`the page is ${pageWidth} px wide`);
const positions = [...document.querySelectorAll("*")].map((element) => [element, element.scrollLeft, element.scrollTop]);
checkOverlaps(listLines());
[...document.querySelectorAll(CONTROLS)].filter(isShown).forEach(checkControl);
for (const [element, left, top] of positions) {
  if (element.scrollLeft !== left || element.scrollTop !== top) element.scrollTo({ left, top, behavior: "instant" });
}
return [...new Set(faults)];
