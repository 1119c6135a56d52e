// Asks a node over gRPC for the members of its cluster, and for what is wrong on any of them.
//
// usage: [TOKEN=…] status.js [HOST:PORT]

import { join } from 'node:path'
import { promisify } from 'node:util'
import grpc from '@grpc/grpc-js'
import { loadSync } from '@grpc/proto-loader'

const proto = join(import.meta.dirname, '../../proto/waystation/admin/v1/admin.proto')
const service = loadSync(proto, { defaults: true })['waystation.admin.v1.Admin']
const Admin = grpc.makeClientConstructor(/** @type {grpc.ServiceDefinition} */ (service), 'Admin')
// A port with TLS needs grpc.credentials.createSsl(ca, key, certificate) instead.
const admin = new Admin(process.argv[2] ?? '127.0.0.1:9091', grpc.credentials.createInsecure())

const metadata = new grpc.Metadata()
if (process.env.TOKEN) metadata.set('authorization', `Bearer ${process.env.TOKEN}`)

/** @param {string} method */
const call = (method, request = {}) =>
  promisify(admin[method]).call(admin, request, metadata, { deadline: Date.now() + 10_000 })

const { members } = await call('ListMembers')
for (const { nodeId, draining, version } of members) console.log(nodeId, draining ? 'drains' : 'serves', version)

const { problems } = await call('ListProblems')
console.log(`${problems.length} problems`)
for (const { kind, detail, advice } of problems) console.log(`${kind}: ${detail}. ${advice}`)

admin.close()
