// A WebSocket server that echoes each message.
const { WebSocketServer } = require("ws");

new WebSocketServer({ host: process.env.POD_IP, port: process.env.POD_PORT }).on("connection", (socket) => {
  socket.on("message", (message, binary) => socket.send(message, { binary }));
  socket.on("error", (error) => console.error(error.message));
});
