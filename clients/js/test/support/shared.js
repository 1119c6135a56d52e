/** Adds the locks with which running clients may share a store, as tabs share IndexedDB. */
export function shared(store) {
  const holders = new Map();
  const lock = (name, task) => holders.set(name, Promise.allSettled([holders.get(name)]).then(task)).get(name);
  return { ...store, lock };
}
