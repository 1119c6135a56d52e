// Adds to Node 20 what Node 22 and browsers have. With Node 22 or newer, leave out the import of this file.

Promise.withResolvers ??= () => {
  const resolvers = /** @type {PromiseWithResolvers<any>} */ ({})
  resolvers.promise = new Promise((resolve, reject) => Object.assign(resolvers, { resolve, reject }))
  return resolvers
}
