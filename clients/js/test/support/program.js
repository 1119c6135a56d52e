import { execFile } from "node:child_process";
import { promisify } from "node:util";

/** Runs a module that can import the library by its name, in a Node of its own, and returns what it prints. */
export async function runProgram(source, { flags = [], args = [], timeout } = {}) {
  const line = [...flags, "--input-type=module", "--eval", source, ...args];
  const options = { cwd: new URL("../..", import.meta.url), timeout };
  return (await promisify(execFile)(process.execPath, line, options)).stdout;
}
