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

  // What a form does. Two forms that differ in that are never taken for each other.
  const ACTIONS = ".ask, form[method=post]";
  function purpose(node) {
    const form = node.matches("form") ? node : node.querySelector("form");
    const given = [...form.querySelectorAll("[type=hidden]")].map(({ name, value }) => `${name}=${value}`);
    return [node.querySelector("summary")?.textContent, form.getAttribute("action"), ...given].join(" ");
  }

  // An open question and all elements around it, in the page and in its update.
  const OPEN = Symbol("open");
  let open = new Set();
  const path = (node, top) => (node === top ? [] : [...path(node.parentElement, top), node]);
  function row(node) {
    if (open.has(node)) return OPEN;
    if (node.nodeType !== Node.ELEMENT_NODE) return null;
    return node.matches(ACTIONS) ? purpose(node) : node.dataset.row || null;
  }

  // Makes `old` equal to `fresh` and touches nothing else, so that what has the focus keeps it. Rows are told apart by
  // name, and buttons by their purpose. An open question stays exactly as it was asked.
  function patch(old, fresh) {
    if (old.nodeName !== fresh.nodeName) return old.replaceWith(fresh);
    if (open.has(old) && old.matches(".ask")) return;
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
      // An element that is moved loses the focus, so those before it go instead. The keyed ones come back in their turn.
      while (open.has(same) && at !== same) {
        at = at.nextSibling;
        at.previousSibling.remove();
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

  // Returns false if the update has no place for the open question, and so must wait until that is closed.
  function refresh(fresh) {
    const asked = live.querySelector(".ask[open]");
    if (asked) {
      const shape = (question, top) => path(question, top).map((node) => node.nodeName).join() + purpose(question);
      const again = [...fresh.querySelectorAll(".ask")].find((one) => shape(one, fresh) === shape(asked, live));
      if (!again) return false;
      open = new Set([...path(asked, live), ...path(again, fresh)]);
    }
    patch(live, fresh);
    open = new Set();
    document.dispatchEvent(new Event("refreshed"));
    return true;
  }

  // Old figures must look old. The server gives a sign of life each second, however long the other nodes take.
  const SILENT_MS = 3500, OLD_MS = 10_000, WELL_MS = 4500;
  const notice = document.getElementById("age");
  let heard_at = Date.now(), current_at = Date.now(), waiting = null, failure = "";
  function whyOld() {
    if (is_wanted && Date.now() - heard_at > SILENT_MS) return `${location.host} does not answer.`;
    if (failure) return `${failure}.`;
    // Each update waits for the nodes that are known to be silent. Where all was well, a late one is the first bad sign.
    if (Date.now() - current_at <= (live.querySelector(".health .well") ? WELL_MS : OLD_MS)) return "";
    if (!is_wanted) return "Updates are stopped.";
    return waiting ? "Updates wait for the open question." : "The nodes are slow to answer.";
  }
  function showAge() {
    const why = whyOld();
    const seconds = Math.round((Date.now() - current_at) / 1000);
    const age = seconds < 120 ? `${seconds} s` : `${Math.round(seconds / 60)} min`;
    notice.textContent = `${why} This page shows the state of ${age} ago.`;
    notice.hidden = !why;
    live.parentElement.classList.toggle("old", Boolean(why));
  }
  function update(fresh) {
    waiting = refresh(fresh) ? null : fresh;
    if (!waiting) current_at = Date.now();
    failure = "";
    showAge();
  }
  setInterval(showAge, 250);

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
    source.addEventListener("alive", () => (heard_at = Date.now()));
    source.addEventListener("same", () => (waiting ? update(waiting) : (current_at = Date.now())));
    source.addEventListener("page", (event) => {
      say("Stop updates", "Live updates are on.");
      const fresh = live.cloneNode(false);
      fresh.innerHTML = event.data;
      update(fresh);
    });
    source.addEventListener("failure", (event) => {
      failure = event.data;
      say("Reconnecting", event.data);
    });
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
    heard_at = Date.now();
    clearTimeout(typing);
    here.searchParams.set("q", target.value);
    here.searchParams.delete("page");
    const asked = (typing = setTimeout(async () => {
      history.replaceState(null, "", here);
      const text = await fetch(here).then((answer) => answer.text(), () => "");
      if (asked !== typing) return;
      const fresh = new DOMParser().parseFromString(text, "text/html").getElementById("live");
      if (fresh) update(fresh);
      start();
    }, TYPING_MS));
  });

  button.type = "button";
  button.addEventListener("click", () => {
    is_wanted = !is_wanted;
    sessionStorage.setItem("live", is_wanted ? "yes" : "no");
    resume();
  });
  // The server gets its time for the first sign of life.
  function resume() {
    heard_at = Date.now();
    start();
  }
  document.addEventListener("visibilitychange", resume);
  document.getElementById("hands").append(button);
  start();
})();
