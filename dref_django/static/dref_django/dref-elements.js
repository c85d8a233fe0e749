/* dref-elements.js: the elements that the template tags write. dref.js loads it. Apache-2.0. */

const TEXT = { childList: true, characterData: true, subtree: true };

const WORDS = {
  idle: "",
  connecting: "connecting",
  connected: "live",
  reconnecting: "reconnecting, values as of {since}",
  stale: "values may be old since {since}",
};

/** `core` is that of dref.js; `OPTIONS` are the attributes that say how a value is shown. */
export function define(core, OPTIONS) {
  const { DRefElement, display, guard, language, load, markStale, status } = core;

  /** <dref-value name="visits" format="number" field="a.b" on="open" off="closed" empty="none">42</dref-value> */
  class DRefValue extends DRefElement {
    static observedAttributes = [...DRefElement.observedAttributes, ...OPTIONS];
    static guarded = TEXT;

    show(value) {
      const options = {};
      for (const key of OPTIONS) {
        if (this.hasAttribute(key)) options[key] = this.getAttribute(key);
      }
      const text = display(value, options);
      if (this.textContent === text) return;
      this.textContent = text;
      this.dispatchEvent(new CustomEvent("dref:change", { detail: value, bubbles: true }));
    }
  }

  /** <dref-flag name="maintenance" [when="off"] [hidden]>shown while it is on (off)</dref-flag> */
  class DRefFlag extends DRefElement {
    static observedAttributes = [...DRefElement.observedAttributes, "when"];
    static guarded = { attributeFilter: ["hidden"] };

    show(value) {
      // As in Python: what is empty is off.
      const isOn = Boolean(value && typeof value === "object" ? Object.keys(value).length : value);
      const hidden = isOn === (this.getAttribute("when") === "off");
      if (this.hidden === hidden) return;
      this.hidden = hidden;
      this.dispatchEvent(new CustomEvent("dref:change", { detail: value, bubbles: true }));
    }
  }

  /** <dref-status connected="live" reconnecting="values as of {since}">needs JavaScript</dref-status> */
  class DRefStatus extends HTMLElement {
    connectedCallback() {
      if (!this.hasAttribute("role")) this.setAttribute("role", "status");
      document.addEventListener("dref:status", this);
      guard(this, { ...TEXT, attributeFilter: ["data-state"] });
      this.restore();
    }

    disconnectedCallback() {
      document.removeEventListener("dref:status", this);
    }

    handleEvent() {
      this.restore();
    }

    restore() {
      const state = status.state === "connected" && status.stale ? "stale" : status.state;
      const since = new Intl.DateTimeFormat(language(), { timeStyle: "medium" }).format(status.since);
      const text = (this.getAttribute(state) ?? WORDS[state]).replace("{since}", since);
      if (this.textContent === text && this.dataset.state === state) return;
      this.dataset.state = state;
      this.textContent = text;
    }
  }

  /**
   * <dref-chart name="visits" window="60s" label="Visits">42</dref-chart>
   * What draws is in a module of its own, which only a page with a chart loads. Until then, and without it, the text
   * inside is kept current.
   */
  class DRefChart extends DRefValue {
    connectedCallback() {
      super.connectedCallback();
      this.chart?.start();
      this.loading ??= load("chart")
        .then(({ Chart }) => {
          this.chart = new Chart(this, status, core);
          this.restore();
          if (this.isConnected) this.chart.start();
        })
        .catch(console.error);
    }

    disconnectedCallback() {
      super.disconnectedCallback();
      this.chart?.stop();
    }

    show(value, change) {
      super.show(value);
      if (this.drawn !== change) this.chart?.add(value, change);
      this.drawn = this.chart && change;
    }
  }

  /** An element whose behaviour is the class `Part` of dref-<name>.js, which only a page with the element loads. */
  const onDemand = (name) =>
    class extends HTMLElement {
      connectedCallback() {
        this.behaviour?.start();
        this.loading ??= load(name)
          .then(({ Part }) => {
            this.behaviour = new Part(this, core);
            if (this.isConnected) this.behaviour.start();
          })
          .catch(console.error);
      }

      disconnectedCallback() {
        this.behaviour?.stop();
        markStale(this);
      }
    };

  const elements = { value: DRefValue, flag: DRefFlag, status: DRefStatus, chart: DRefChart, block: onDemand("block") };
  for (const [name, element] of Object.entries(elements)) {
    if (!customElements.get(`dref-${name}`)) customElements.define(`dref-${name}`, element);
  }
}
