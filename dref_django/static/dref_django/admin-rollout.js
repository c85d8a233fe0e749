// The rules of a flag: keeps the slider in step with its number, and the sentence in step with the inputs.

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

rules?.addEventListener("input", ({ target }) => {
  // Only the number is sent, since the slider rounds.
  if (target === slider) number.value = slider.value;
  if (target === number) slider.value = number.value;
  clearTimeout(timer);
  timer = setTimeout(describe, PAUSE);
});
