// @ts-check
// The colour of each member, by its place in the status.

const COLOURS = ["#2f7fd8", "#e08a1e", "#2e9e6b", "#c2478d", "#7a62d3", "#a8852a", "#1f9fb5", "#d2553f", "#6b8e23", "#8c6b5a"];

/** @type {string[]} */
let memberNames = [];

/** @param {string[]} names */
export function setMemberNames(names) {
  memberNames = names;
}

/** @param {number} place */
export const colour = (place) => COLOURS[place % COLOURS.length];

/** @param {string} name */
export const colourOf = (name) => colour(memberNames.indexOf(name)) ?? "gray";
