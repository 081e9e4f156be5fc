// Prints the status and the number of responses of each call. Usage: ADDRESS.
const grpc = require("@grpc/grpc-js");

const client = new grpc.Client(process.argv[2], grpc.credentials.createInsecure());
const identity = (bytes) => bytes;

function call(sizes, { method = "Echo", halfClose = true, timeout = 60000 } = {}) {
  const stream = client.makeBidiStreamRequest(`/Test/${method}`, identity, identity, { deadline: Date.now() + timeout });
  let responses = 0;
  stream.on("data", () => responses++).on("error", (error) => console.error(error.message));
  sizes.forEach((size) => stream.write(Buffer.alloc(size)));
  if (halfClose) stream.end();
  return new Promise((resolve) => stream.on("status", ({ code }) => setImmediate(() => resolve(`${grpc.status[code]} ${responses}`))));
}

async function repeat(rounds, concurrency, start) {
  const outcomes = [];
  for (let round = 0; round < rounds; round++) outcomes.push(...(await Promise.all(Array.from({ length: concurrency }, start))));
  return outcomes;
}

async function main() {
  console.log(JSON.stringify({
    large_messages: await repeat(10, 4, () => call([500000])),
    small_messages: await repeat(1, 1, () => call(Array(2000).fill(1))),
    error_after_messages: await repeat(10, 1, () => call([200000, 200000, 200000, 200000, 0], { halfClose: false })),
    unknown_method: await repeat(10, 1, () => call([500000], { method: "Missing" })),
    deadline: await repeat(2, 5, () => call([], { halfClose: false, timeout: 600 })),
  }));
  client.close();
}

main();
