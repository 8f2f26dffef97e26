// @ts-check
// Says in one sentence what this node can and cannot do now.

/** @typedef {{name: string, alive: boolean}} Member */
/** @typedef {{health: string | null, takes_writes: boolean, has_majority: boolean, members: Member[]}} Status */

/**
 * @param {Status} status
 * @returns {{level: "good" | "warn" | "bad", text: string}}
 */
export function healthOf(status) {
  const [verdict, reason] = (status.health ?? "good").split(/: (.*)/s);
  const unreachable = status.members.filter((member) => !member.alive).map((member) => member.name);
  // Health names only the worst problem. With a majority, a bad one is not the netsplit, and must show.
  const hasWorseProblem = verdict !== "fair" && status.has_majority;
  if (unreachable.length > 0 && status.takes_writes && !hasWorseProblem) {
    const limit = status.has_majority ? "" : " Only commands that need a majority fail, such as STRICT ones.";
    return { level: "warn", text: `No contact with ${unreachable.join(", ")}. This side still takes writes, and they merge when contact returns.${limit}` };
  }
  if (!reason) return { level: "good", text: "Healthy." };
  return { level: verdict === "fair" ? "warn" : "bad", text: `Health, as seen by this node: ${reason}` };
}
