// The user's place, which Back and a reload return to. Choices are in the address, as `#/PATH?PARAMETERS`, and the
// scroll position is in the entry of the browser's history.

/** The parameters of the present address. */
export const parameters = () => new URLSearchParams(location.hash.split("?")[1]);

/**
 * The present address with other parameters.
 * @param {Record<string, string | number | boolean | null>} changes null removes a parameter
 */
export function addressWith(changes) {
  const changed = parameters();
  for (const [name, value] of Object.entries(changes)) {
    if (value === null) changed.delete(name);
    else changed.set(name, value);
  }
  return `${location.hash.split("?")[0] || "#/"}${changed.size > 0 ? "?" : ""}${changed}`;
}

/**
 * Records a choice in the address, without a new entry in the history.
 * @param {Record<string, string | number | boolean | null>} changes
 */
export function remember(changes) {
  // Browsers limit how often the history is changed.
  if (addressWith(changes) !== location.hash) history.replaceState(history.state, "", addressWith(changes));
}

/** Whether Back, Forward or a reload has led here, and not a link. It holds until `restoreScroll` is called. */
export const isRevisited = () => history.state !== null;

/**
 * Scrolls to where the user was. The browser would do so before the view has loaded, while the page is too short.
 * @param {HTMLElement} main
 */
export function restoreScroll(main) {
  const top = history.state?.top ?? 0;
  if (!isRevisited()) history.replaceState({ top }, "");
  main.style.minHeight = top > 0 ? `${top + innerHeight}px` : "";
  scrollTo(0, top);
}

history.scrollRestoration = "manual";
addEventListener("scrollend", () => isRevisited() && history.replaceState({ top: scrollY }, ""));
