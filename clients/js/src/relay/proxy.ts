/**
 * Reads `HTTPS_PROXY` and `NO_PROXY` by the rules of the Rust client, which vectors.json records. Node's own rules
 * need a switch, and know neither networks nor the hosts below a plain domain. This file runs only under Node.
 */

type Environment = Record<string, string | undefined>;

export interface Proxy {
  /** Has no credentials, so it may be shown. */
  url: URL;
  /** The value of `Proxy-Authorization`. */
  authorization?: string;
}

/** Returns the proxy for a URL, if it needs one. Throws if that is of another kind, such as SOCKS. */
export function proxyFor(url: string, environment: Environment): Proxy | undefined {
  const proxy = variable(environment, "HTTPS_PROXY");
  if (!proxy || !/^(ws|http)s:/.test(url)) return undefined;
  const host = bare(new URL(url).hostname);
  const exceptions = variable(environment, "NO_PROXY").toLowerCase().split(/[\s,]/);
  return exceptions.some((entry) => covers(bare(entry.replace(/^\*\./, "")), host)) ? undefined : parse(proxy);
}

/** Whether a host is this address, or an address in this network, such as `10.0.0.0/8`. */
export function isInNetwork(host: string, network: string): boolean {
  const { BlockList, isIP } = process.getBuiltinModule("node:net");
  const version = isIP(host);
  const allBits = version === 4 ? 32 : 128;
  const [, address = "", bits = allBits] = /^([^/]*)(?:\/(\d+))?$/.exec(network) ?? [];
  if (version === 0 || isIP(address) !== version || Number(bits) > allBits) return false;
  const family = version === 4 ? "ipv4" : "ipv6";
  const list = new BlockList();
  list.addSubnet(address, Number(bits), family);
  return list.check(host, family);
}

/** Removes the brackets of an IPv6 address, and the last dot of a full name. */
export function bare(host: string): string {
  return host.replace(/^\[|[\].]$/g, "");
}

function covers(entry: string, host: string): boolean {
  if (entry === "*") return true;
  if (process.getBuiltinModule("node:net").isIP(host)) return isInNetwork(host, entry);
  return entry !== "" && `.${host}`.endsWith(`.${entry.replace(/^\./, "")}`);
}

function parse(text: string): Proxy {
  // `URL` would end a password at a `/` or `#`, and take a part of it for the host.
  const [, scheme = "http", user, host] = /^(?:(.*?):\/\/)?(?:(.*)@)?(.*)$/s.exec(text)!;
  const url = URL.parse(`${scheme}://${host}`);
  if (url?.protocol !== "http:" && url?.protocol !== "https:") {
    const advice = "to connect directly, unset it or list the relay in NO_PROXY";
    throw new Error(`HTTPS_PROXY is no http:// or https:// URL; ${advice}`);
  }
  if (user === undefined) return { url };
  const pair = process.getBuiltinModule("node:querystring").unescape(user.includes(":") ? user : `${user}:`);
  return { url, authorization: `Basic ${Buffer.from(pair).toString("base64")}` };
}

/** The name may also be in lower case. `docker run --env-file` and systemd pass quotes on. */
function variable(environment: Environment, name: string): string {
  const read = (key: string): string => (environment[key] ?? "").trim().replace(/^["'“‘](.*)["'”’]$/s, "$1").trim();
  return read(name) || read(name.toLowerCase());
}
