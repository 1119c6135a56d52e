import { ref } from "vue";
import { exchange } from "./exchange.mjs";

console.log(await exchange(...process.argv.slice(2), (value) => ref(value).value));
