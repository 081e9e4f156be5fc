// Serves HTTP/1 and h2c on one port. `new URL` reads `//host/path` as a host and a path, and `\` as `/`.
const http = require("node:http");
const http2 = require("node:http2");
const net = require("node:net");

const BASE = "http://shop.test";

function statusOf(target) {
  try {
    return /^\/(admin(\/|$)|api\/keys$)/.test(new URL(target, BASE).pathname) ? 202 : 200;
  } catch {
    return 400;
  }
}

function handle(request, response) {
  response.statusCode = statusOf(request.url);
  if (response.statusCode === 202) console.log("admin handler");
  response.end();
}

const http1Server = http.createServer(handle);
const http2Server = http2.createServer(handle);

function accept(socket) {
  socket.on("error", (error) => console.error(error.message));
  socket.once("data", (data) => {
    socket.pause().unshift(data);
    // Every HTTP/1 request is a GET.
    if (data.toString().startsWith("P")) return http2Server.emit("connection", socket);
    http1Server.emit("connection", socket);
    socket.resume();
  });
}

net.createServer({ noDelay: true }, accept).listen(process.env.POD_PORT, process.env.POD_IP);
