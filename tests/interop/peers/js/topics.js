// Reads topics of a covey node as a program in JavaScript would: `node topics.js MODULES ENDPOINT COUNT` prints so many
// messages, one JSON object a line. docs/internals/wire/topics.md describes the values. `again` is the value as JavaScript encodes it.
"use strict"

const path = require("path")

const zmq = require(path.resolve(process.argv[2], "zeromq"))
const { ExtensionCodec, decode, encode } = require(path.resolve(process.argv[2], "@msgpack/msgpack"))

const ELEMENTS = { "<f8": Float64Array, "<f4": Float32Array, "<i4": Int32Array, "|u1": Uint8Array }

class NumpyArray {
  constructor(dtype, shape, elements) {
    Object.assign(this, { dtype, shape, elements })
  }
}

function readArray(data) {
  const view = new DataView(data.buffer, data.byteOffset, data.byteLength)
  const length = data[0]
  const dtype = Buffer.from(data.subarray(1, 1 + length)).toString("ascii")
  const shape = []
  const begin = 2 + length
  for (let at = 0; at < data[1 + length]; at += 1) shape.push(Number(view.getBigUint64(begin + 8 * at)))
  const elements = Uint8Array.from(data.subarray(begin + 8 * shape.length)) // typed arrays want aligned memory
  return new NumpyArray(dtype, shape, Array.from(new ELEMENTS[dtype](elements.buffer)))
}

function writeArray(value) {
  if (!(value instanceof NumpyArray)) return null
  const { dtype, shape, elements } = value
  const sizes = Buffer.alloc(8 * shape.length)
  shape.forEach((size, at) => sizes.writeBigUInt64BE(BigInt(size), 8 * at))
  const head = [dtype.length, ...Buffer.from(dtype), shape.length]
  return Buffer.concat([Buffer.from(head), sizes, Buffer.from(ELEMENTS[dtype].from(elements).buffer)])
}

const extensionCodec = new ExtensionCodec()
extensionCodec.register({ type: 1, encode: writeArray, decode: readArray })

async function main() {
  const socket = new zmq.Subscriber()
  socket.connect(process.argv[3])
  socket.subscribe("")
  for (let left = Number(process.argv[4]); left > 0; left -= 1) {
    const [topic, data] = await socket.receive()
    const value = decode(data, { extensionCodec })
    const again = Buffer.from(encode(value, { extensionCodec })).toString("base64")
    console.log(JSON.stringify({ topic: topic.toString(), value, again }))
  }
  socket.close()
}

main()
