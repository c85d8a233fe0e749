// The rules of a flag: keeps the slider in step with its number and the sentence with the inputs, and searches groups.

const rules = document.querySelector(".dref-rules");
const number = document.getElementById("dref-percent");
const slider = document.getElementById("dref-slider");
const sentence = document.getElementById("dref-sentence");
const PAUSE = 200; // milliseconds without typing
let timer;
let latest;

async function describe() {
  const body = new FormData(number.form);
  body.set("preview", "1");
  latest = body;
  let text = ""; // better none than one about other rules
  try {
    text = (await (await fetch(location.href, { method: "POST", body })).json()).sentence;
  } finally {
    if (latest === body) sentence.textContent = text;
  }
}

// Offers the groups that match a search. Those that are ticked stay, so that the form still sends them.
async function offerGroups(search) {
  const text = search.value;
  const url = new URL(location.href);
  url.searchParams.set("groups", text);
  const found = await (await fetch(url)).json();
  if (search.value !== text) return;
  const groups = search.closest(".dref-groups");
  const offered = groups.querySelector(".dref-offered");
  offered.replaceChildren(...[...offered.children].filter((label) => label.control.checked));
  const shown = new Set([...groups.querySelectorAll("[type=checkbox]")].map((box) => box.value));
  for (const { name, value } of found.offered.filter((each) => !shown.has(each.value))) {
    const box = Object.assign(document.createElement("input"), { type: "checkbox", name: groups.dataset.name, value });
    offered.appendChild(document.createElement("label")).append(box, ` ${name}`);
  }
  groups.querySelector(".dref-more").hidden = !found.has_more;
}

for (const search of document.querySelectorAll(".dref-groups [type=search]")) {
  let pause;
  search.addEventListener("input", (event) => {
    event.stopPropagation(); // the rules are unchanged
    clearTimeout(pause);
    pause = setTimeout(offerGroups, PAUSE, search);
  });
  search.addEventListener("keydown", (event) => {
    if (event.key === "Enter") event.preventDefault(); // it would save the form
  });
}

rules?.addEventListener("input", ({ target }) => {
  // Only the number is sent, since the slider rounds.
  if (target === slider) number.value = slider.value;
  if (target === number) slider.value = number.value;
  clearTimeout(timer);
  timer = setTimeout(describe, PAUSE);
});
