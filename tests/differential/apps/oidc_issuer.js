// An OIDC issuer with HTTPS, built from oidc-provider. Its login form accepts every password. It logs each request's path.
// The argument is JSON: {url, tls: {key, cert}, keys: [{kid, alg, file}], redirectUris}. The first key signs.
const crypto = require("node:crypto");
const fs = require("node:fs");
const https = require("node:https");

const { url, tls, keys, redirectUris } = JSON.parse(process.argv[2]);
const jwk = ({ kid, alg, file }) => ({ kid, alg, ...crypto.createPrivateKey(fs.readFileSync(file)).export({ format: "jwk" }) });

const configuration = {
  jwks: { keys: keys.map(jwk) },
  clients: [
    {
      client_id: "web",
      client_secret: "secret",
      grant_types: ["client_credentials", "authorization_code"],
      redirect_uris: redirectUris,
      id_token_signed_response_alg: keys[0].alg,
    },
  ],
  enabledJWA: { idTokenSigningAlgValues: [keys[0].alg] },
  claims: { openid: ["sub"], email: ["email", "email_verified"] },
  findAccount: (context, sub) => ({ accountId: sub, claims: () => ({ sub, email: `${sub}@shop.test`, email_verified: true }) }),
  extraTokenClaims: () => ({ team: "Customer Care", realm_access: { roles: ["viewer", "admin"] } }),
  ttl: { ClientCredentials: 3600 },
  features: {
    clientCredentials: { enabled: true },
    resourceIndicators: {
      getResourceServerInfo: (context, resource) => ({
        audience: resource.replace("urn:", ""),
        scope: "cart.read cart.write",
        accessTokenFormat: "jwt",
        jwt: { sign: { alg: keys[0].alg, kid: keys[0].kid } },
      }),
    },
  },
};

// `import` ignores NODE_PATH.
import(require.resolve("oidc-provider")).then(({ default: Provider }) => {
  const { hostname, port } = new URL(url);
  https
    .createServer({ key: fs.readFileSync(tls.key), cert: fs.readFileSync(tls.cert) })
    .on("request", (request) => console.log(request.method, request.url))
    .on("request", new Provider(url, configuration).callback())
    .listen(port, hostname);
});
