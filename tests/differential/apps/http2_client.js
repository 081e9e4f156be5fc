// An h2c client. Its argument is a JSON list of connections: {address, requests: [{headers, body, size}]}.
// It sends all requests at once, and prints a JSON list with "STATUS BODY" or the error of each.
const http2 = require("node:http2");

const IDLE_TIMEOUT_MS = 90_000;

function send(session, { headers, body, size }) {
  return new Promise((resolve) => {
    const stream = session.request(headers);
    let status = "no response";
    let text = "";
    stream.on("response", (head) => (status = head[":status"]));
    stream.on("data", (chunk) => (text += chunk));
    stream.on("error", (error) => resolve(error.message));
    stream.on("close", () => resolve(stream.rstCode ? `reset ${stream.rstCode}` : `${status} ${text}`.trim()));
    stream.end(size ? Buffer.alloc(size) : body);
  });
}

async function connect({ address, requests }) {
  const session = http2.connect(`http://${address}`, { maxSessionMemory: 100 });
  session.on("error", (error) => console.error(error.message));
  session.setTimeout(IDLE_TIMEOUT_MS, () => session.destroy(new Error("the connection stalled")));
  const results = await Promise.all(requests.map((request) => send(session, request)));
  session.destroy();
  return results;
}

Promise.all(JSON.parse(process.argv[2]).map(connect)).then((results) => console.log(JSON.stringify(results.flat())));
