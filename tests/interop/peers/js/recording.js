// Reads recordings: node recording.js MODULES FILE... prints, for each file, how many messages it has.
const [modules, ...files] = process.argv.slice(2);
const { McapIndexedReader, McapStreamReader } = require(`${modules}/@mcap/core`);
const { readFileSync } = require("node:fs");

async function read(file) {
  const data = readFileSync(file);
  const readable = {
    size: async () => BigInt(data.length),
    read: async (offset, size) => new Uint8Array(data.subarray(Number(offset), Number(offset + size))),
  };
  const topics = {};
  const indexed = await McapIndexedReader.Initialize({ readable });
  for await (const message of indexed.readMessages()) {
    const { topic } = indexed.channelsById.get(message.channelId);
    topics[topic] = (topics[topic] ?? 0) + 1;
  }
  const stream = new McapStreamReader({ validateCrcs: true });
  stream.append(data);
  let streamed = 0;
  try {
    for (let record; (record = stream.nextRecord()); ) if (record.type === "Message") streamed++;
  } catch (error) {
    if (!/remaining after MCAP footer/.test(error.message)) throw error;
    return { topics, streamed, complete: false };
  }
  return { topics, streamed, complete: stream.done() };
}

(async () => {
  for (const file of files) console.log(JSON.stringify(await read(file)));
})();
