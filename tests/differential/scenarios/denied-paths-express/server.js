const express = require("express");

function admin(request, response) {
  console.log("admin handler");
  response.status(202).end();
}

express()
  .use("/admin", admin)
  .get("/api/keys", admin)
  .use((request, response) => response.end())
  .listen(process.env.POD_PORT, process.env.POD_IP);
