// Runs three members of the MLS example in one page. Alice commits, and the page records what each of them hears.

import { Identity } from "../../clients/js/dist/index.js";
import { join } from "../../examples/mls/member.js";
import { encodeMlsMessage } from "../../examples/node_modules/ts-mls/dist/src/index.js";

const CAROL = 2;
// The test holds Carol's handler, which must not count as a stall however busy the machine is.
const STALL_TIMEOUT_MS = 600_000;

/** @param {string[]} urls The node of each member. */
export async function startGroup(urls) {
  const identities = urls.map(() => Identity.generate());
  const ids = identities.map(({ id }) => id);
  const heard = urls.map(() => /** @type {string[]} */ ([]));
  let releaseCarol = () => {};
  const released = new Promise((resolve) => (releaseCarol = () => resolve(undefined)));
  const members = await Promise.all(
    identities.map((identity, at) =>
      join({ urls: urls[at], identity, stallTimeoutMs: STALL_TIMEOUT_MS }, ids, async (_, line) => {
        if (at === CAROL) await released;
        heard[at].push(line);
      }),
    ),
  );
  const [alice] = members;
  return {
    members,
    heard,
    releaseCarol,
    epochs: () => members.map(({ group }) => Number(group.epoch())),
    async commit() {
      const { commit } = await alice.group.commit([]);
      await alice.client.sendToMany(ids.slice(1), encodeMlsMessage({ ...commit, version: "mls10" }));
    },
  };
}
