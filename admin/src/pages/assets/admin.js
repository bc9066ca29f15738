// Keys, search while typing, and fresh figures: the server sends the part that changes. Pages work without this script.
(() => {
  "use strict";
  const here = new URL(location.href);
  if (here.searchParams.has("done")) {
    for (const name of ["done", "again", "dropped", "waiting", "later"]) here.searchParams.delete(name);
    history.replaceState(null, "", here);
  }
  // Without HTTPS the server has only the name of the host to tell this page's forms from those of other sites.
  const proxy = document.getElementById("proxy");
  const hosts = proxy.dataset.hosts.toLowerCase().split(" ").map((host) => host.replace(/:80$/, ""));
  proxy.hidden = isSecureContext || !proxy.dataset.hosts || hosts.includes(location.host);

  const closeQuestions = (but) => document.querySelectorAll(".ask[open]").forEach((one) => (one.open = one === but));
  document.addEventListener("click", ({ target }) => {
    if (target.matches(".ask > summary")) closeQuestions(target.parentElement);
    else if (!target.closest(".ask")) closeQuestions();
  });
  document.addEventListener("keydown", (event) => {
    const search = document.getElementById("q");
    if (event.key === "Escape") {
      event.target.closest(".ask")?.firstElementChild.focus();
      closeQuestions();
    } else if (event.key === "/" && search && !event.target.matches("input, textarea, select")) {
      event.preventDefault();
      search.focus();
    }
  });

  const live = document.getElementById("live");
  if (!live || !window.EventSource) return;

  // Makes `old` equal to `fresh` and touches nothing else, so that what is open stays open, and
  // what has the focus keeps it. Rows are told apart by name: no button ever changes its row.
  const row = (node) => (node.dataset && node.dataset.row) || null;
  function patch(old, fresh) {
    if (old.nodeName !== fresh.nodeName || row(old) !== row(fresh)) return old.replaceWith(fresh);
    if (old.nodeType !== Node.ELEMENT_NODE) {
      if (old.data !== fresh.data) old.data = fresh.data;
      return;
    }
    for (const { name, value } of fresh.attributes) {
      if (old.getAttribute(name) !== value) old.setAttribute(name, value);
    }
    for (const { name } of [...old.attributes]) {
      if (name !== "open" && !fresh.hasAttribute(name)) old.removeAttribute(name);
    }
    const rows = new Map([...old.childNodes].filter(row).map((node) => [row(node), node]));
    const kept = new Set([...fresh.childNodes].map(row));
    for (const [name, node] of rows) if (!kept.has(name)) node.remove();
    let at = old.firstChild;
    for (const next of [...fresh.childNodes]) {
      const same = row(next) ? rows.get(row(next)) : at && !row(at) ? at : null;
      if (!same) {
        old.insertBefore(next, at);
        continue;
      }
      if (same === at) at = at.nextSibling;
      else old.insertBefore(same, at);
      patch(same, next);
    }
    while (at) {
      const next = at.nextSibling;
      at.remove();
      at = next;
    }
  }

  function refresh(fresh) {
    patch(live, fresh);
    document.dispatchEvent(new Event("refreshed"));
  }

  const RETRY_MS = 10_000;
  const button = document.createElement("button");
  let source = null, retry = 0, is_wanted = sessionStorage.getItem("live") !== "no";
  const say = (text, title) => Object.assign(button, { textContent: text, title });

  function stop() {
    clearTimeout(retry);
    if (source) source.close();
    source = null;
  }
  function start() {
    stop();
    if (!is_wanted) return say("Resume updates", "Live updates are stopped.");
    say("Stop updates", "Live updates are on.");
    // A browser has few connections for each server, and a page that is not seen needs none.
    if (document.hidden) return;
    source = new EventSource(here);
    source.addEventListener("page", (event) => {
      say("Stop updates", "Live updates are on.");
      const fresh = live.cloneNode(false);
      fresh.innerHTML = event.data;
      refresh(fresh);
    });
    source.addEventListener("failure", (event) => say("Reconnecting", event.data));
    source.addEventListener("error", () => {
      say("Reconnecting", "Live updates are interrupted: the server is unreachable or has too many open pages.");
      if (source.readyState === EventSource.CLOSED) retry = setTimeout(start, RETRY_MS);
    });
  }

  // Searches while typing. Only the answer to the last key counts.
  const TYPING_MS = 120;
  let typing = 0;
  live.addEventListener("input", ({ target }) => {
    if (!target.matches("[role=search] #q")) return;
    stop();
    clearTimeout(typing);
    here.searchParams.set("q", target.value);
    here.searchParams.delete("page");
    const asked = (typing = setTimeout(async () => {
      history.replaceState(null, "", here);
      const text = await fetch(here).then((answer) => answer.text(), () => "");
      if (asked !== typing) return;
      const fresh = new DOMParser().parseFromString(text, "text/html").getElementById("live");
      if (fresh) refresh(fresh);
      start();
    }, TYPING_MS));
  });

  button.type = "button";
  button.addEventListener("click", () => {
    is_wanted = !is_wanted;
    sessionStorage.setItem("live", is_wanted ? "yes" : "no");
    start();
  });
  document.addEventListener("visibilitychange", start);
  document.getElementById("hands").append(button);
  start();
})();
