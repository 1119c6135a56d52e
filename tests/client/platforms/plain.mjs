import { exchange } from "./exchange.mjs";

console.log(await exchange(...process.argv.slice(2)));
