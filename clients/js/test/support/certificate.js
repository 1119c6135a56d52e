import { execFileSync } from "node:child_process";
import { readFileSync } from "node:fs";
import { join } from "node:path";

const REQUEST = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -noenc";

/**
 * Writes `NAME.pem` and `NAME.key` for `host`. The certificate signs itself, unless `issuer` names an authority, which
 * is then written too. Returns both files' contents, and the `settings` with which a node serves them on a TLS port.
 */
export function makeCertificate(directory, name, { host = "IP:127.0.0.1", issuer } = {}) {
  let line = `${REQUEST} -subj /CN=${name} -addext subjectAltName=${host} -keyout ${name}.key -out ${name}.pem`;
  if (issuer) {
    makeCertificate(directory, issuer);
    line += ` -CA ${issuer}.pem -CAkey ${issuer}.key -addext basicConstraints=critical,CA:FALSE`;
  }
  execFileSync("openssl", line.split(" "), { cwd: directory, stdio: "pipe" });
  const [cert, key] = [join(directory, `${name}.pem`), join(directory, `${name}.key`)];
  const settings = { RELAY_TLS_CERT: cert, RELAY_TLS_KEY: key, RELAY_TLS_LISTEN_ADDR: "127.0.0.1:0" };
  return { cert: readFileSync(cert), key: readFileSync(key), settings };
}
