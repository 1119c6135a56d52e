/** Chooses the fastest primitives that the platform has. */

import { loadNative } from "./native.js";
import { portable } from "./portable.js";
import type { Primitives } from "./types.js";

export * from "./types.js";

export const primitives: Primitives = loadNative() ?? portable;
