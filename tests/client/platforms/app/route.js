import { exchange } from "../exchange.mjs";

export async function POST(request) {
  return new Response(await exchange(...(await request.json())));
}
