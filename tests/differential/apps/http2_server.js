// An h2c server that responds with the request's host and body. On SIGTERM it sends GOAWAY, and finishes its streams.
const http2 = require("node:http2");
const { text } = require("node:stream/consumers");

const sessions = new Set();
const server = http2.createServer(async (request, response) => {
  const body = await text(request);
  response.writeHead(200, { "x-pod": process.env.POD_NAME });
  response.end(`${request.authority} ${body}`);
});
server.on("session", (session) => {
  sessions.add(session);
  session.on("close", () => sessions.delete(session));
});
server.listen(process.env.POD_PORT, process.env.POD_IP);
process.on("SIGTERM", () => {
  server.close();
  sessions.forEach((session) => session.close());
});
