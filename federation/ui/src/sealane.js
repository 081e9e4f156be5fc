// Fetches the page again when the federation changed, and offers to copy commands. Without this script everything works, too.
"use strict";
(() => {
  const MIN_FETCH_INTERVAL = 5000; // minimum interval between fetches
  const CACHE_DELAY = 1200; // servers cache a response for a second
  const POLL_INTERVAL = 30000; // poll interval without an event stream
  const live = document.getElementById("live");
  const main = document.getElementById("main");
  const showsTraffic = /^\/ui\/($|graph|clusters\/|services\/)/.test(location.pathname); // the map, the graph, one cluster, one service
  let source = null;
  let event = ""; // the last one that was seen, to go on from there
  let due = 0;
  let fetched = Date.now();

  const say = (text) => {
    if (live.textContent !== text) live.textContent = text;
  };

  // A refresh must not interrupt typing or a text selection.
  const isInUse = () => {
    const focused = document.activeElement;
    const selection = window.getSelection();
    const types = main.contains(focused) && focused.matches("input, select");
    return types || (selection && !selection.isCollapsed && main.contains(selection.anchorNode));
  };

  const decorate = () => {
    if (!navigator.clipboard) return;
    for (const command of main.querySelectorAll(".command")) {
      const button = document.createElement("button");
      const text = command.textContent;
      button.type = "button";
      button.className = "copy";
      button.textContent = "Copy";
      button.setAttribute("aria-label", "Copy " + text);
      button.addEventListener("click", () => navigator.clipboard.writeText(text).then(() => say("Copied"), () => say("Not copied")));
      command.after(button);
    }
  };

  // A key that identifies the focused element on the new page.
  const key = (element) => element.getAttribute("href") || element.getAttribute("aria-label") || element.textContent;

  const replace = (fresh) => {
    const focused = main.contains(document.activeElement) && document.activeElement !== main ? key(document.activeElement) : null;
    main.replaceChildren(...fresh.childNodes);
    decorate();
    if (focused === null) return;
    const again = [...main.querySelectorAll("a, button")].find((element) => key(element) === focused);
    (again || main).focus({ preventScroll: true });
  };

  const later = (wait) => {
    if (due) return;
    due = setTimeout(refresh, Math.max(wait, fetched + MIN_FETCH_INTERVAL - Date.now()));
  };

  const refresh = async () => {
    due = 0;
    if (document.hidden) return;
    if (isInUse()) return later(MIN_FETCH_INTERVAL);
    fetched = Date.now();
    try {
      const answer = await fetch(location.href, { cache: "no-store", signal: AbortSignal.timeout(15000) });
      const fresh = new DOMParser().parseFromString(await answer.text(), "text/html").getElementById("main");
      if (!answer.ok || !fresh) throw new Error(answer.status);
      if (!isInUse()) replace(fresh);
      say(source ? "Live" : "Fetched every 30 s");
      if (!source) later(POLL_INTERVAL);
    } catch {
      say("Not up to date: no server answers");
      later(2 * MIN_FETCH_INTERVAL);
    }
  };

  const follow = () => {
    if (source || document.hidden) return;
    source = new EventSource("/api/v1/events" + (event ? "?after=" + encodeURIComponent(event) : ""));
    for (const kind of ["message", "problems", "revision", ...(showsTraffic ? ["traffic"] : [])]) {
      source.addEventListener(kind, (told) => {
        event = told.lastEventId || event;
        later(CACHE_DELAY);
      });
    }
    source.addEventListener("open", () => say("Live"));
    source.addEventListener("error", () => {
      if (source.readyState !== EventSource.CLOSED) return say("Connecting again");
      source = null;
      later(POLL_INTERVAL);
      setTimeout(follow, POLL_INTERVAL);
    });
  };

  // A browser has few connections to one server, and a hidden page needs none.
  document.addEventListener("visibilitychange", () => {
    if (document.hidden) {
      if (source) source.close();
      source = null;
    } else {
      later(0);
      follow();
    }
  });

  decorate();
  follow();
})();
