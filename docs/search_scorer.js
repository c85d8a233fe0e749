/* Ranks the results of the site's search: Sphinx's usual weights, with the guide first and internals last. */
var Scorer = {
  score: ([page, title, anchor, description, score]) => {
    if (page.startsWith("guide/")) return score + 20;
    if (page.startsWith("operations/")) return score + 5;
    return page.startsWith("internals/") ? score - 20 : score;
  },
  objNameMatch: 11,
  objPartialMatch: 6,
  objPrio: { 0: 15, 1: 5, 2: -5 },
  objPrioDefault: 0,
  title: 15,
  partialTitle: 7,
  term: 5,
  partialTerm: 2,
};
