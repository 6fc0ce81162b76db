// Tests the provisioning service API, modules and file upload with Azure's unmodified SDKs for Node.js.
//
// Usage: node azure_identities.js POLICY_KEY CLUSTER_JSON BINARY. Exits with code 0 if all assertions pass.
'use strict';

const assert = require('node:assert/strict');
const { execFileSync } = require('node:child_process');
const fs = require('node:fs');
const path = require('node:path');
const { Readable } = require('node:stream');
const tls = require('node:tls');
const { promisify } = require('node:util');

const [, , policyKey, file, binary] = process.argv;
const cluster = JSON.parse(fs.readFileSync(file, 'utf8'));

// The SDKs use fixed ports. Redirect them to the nodes in turn, as a load balancer would.
let turn = 0;
const connect = tls.connect;
tls.connect = (options, ...rest) => {
  const node = cluster.nodes[turn++ % cluster.nodes.length];
  const [host, port] = (Number(options.port) === 8883 ? node.mqtts : node.https).split(':');
  return connect({ ...options, host, port: Number(port), ca: fs.readFileSync(cluster.ca) }, ...rest);
};

const { Client, ModuleClient } = require('azure-iot-device');
const { Mqtt } = require('azure-iot-device-mqtt');
const { ProvisioningServiceClient } = require('azure-iot-provisioning-service');
const { Registry } = require('azure-iothub');

const service = `HostName=localhost;SharedAccessKeyName=iothubowner;SharedAccessKey=${policyKey}`;
const call = (client, method, ...args) => promisify(client[method].bind(client))(...args);
const status = (expected) => (error) => error.response.statusCode === expected;

async function provisioning() {
  const dps = ProvisioningServiceClient.fromConnectionString(service);
  const attestation = { type: 'symmetricKey', symmetricKey: {} };
  for (const [kind, field] of [['IndividualEnrollment', 'registrationId'], ['EnrollmentGroup', 'enrollmentGroupId']]) {
    const created = await call(dps, `createOrUpdate${kind}`, { [field]: 'a', attestation, initialTwin: { tags: { site: 1 } } });
    const read = await call(dps, `get${kind}`, 'a');
    assert.equal(read.initialTwin.tags.site, 1);
    const updated = await call(dps, `createOrUpdate${kind}`, { ...read, provisioningStatus: 'disabled' });
    assert.deepEqual(await call(dps, `get${kind}AttestationMechanism`, 'a'), created.attestation);
    await assert.rejects(call(dps, `createOrUpdate${kind}`, read), status(412));
    await call(dps, `delete${kind}`, updated);
    await assert.rejects(call(dps, `get${kind}`, 'a'), status(404));
  }
  const enrollments = ['b', 'c', 'd'].map((registrationId) => ({ registrationId, attestation }));
  for (const errors of [0, 3]) {
    assert.equal((await call(dps, 'runBulkEnrollmentOperation', { mode: 'create', enrollments })).errors.length, errors);
  }
  const [query, found] = [dps.createIndividualEnrollmentQuery({ query: '*' }, 2), []];
  while (query.hasMoreResults) found.push(...(await call(query, 'next', query.continuationToken)));
  assert.deepEqual(found.map((it) => it.registrationId), ['b', 'c', 'd']);
}

async function hub() {
  const registry = Registry.fromConnectionString(service);
  const text = (it) => `HostName=localhost;DeviceId=pump;SharedAccessKey=${it.authentication.symmetricKey.primaryKey}`;
  const device = Client.fromConnectionString(text(await call(registry, 'create', { deviceId: 'pump' })), Mqtt);
  await device.uploadToBlob('a.txt', Readable.from([Buffer.from('hello')]), 5);
  const identity = await call(registry, 'addModule', { deviceId: 'pump', moduleId: 'm' });
  await registry.updateModuleTwin('pump', 'm', { properties: { desired: { rpm: 2 } } }, '*');
  const client = ModuleClient.fromConnectionString(`${text(identity)};ModuleId=m`, Mqtt);
  assert.equal((await client.getTwin()).properties.desired.rpm, 2);
  await client.close();

  // The update has empty keys, which must not replace the device's credentials.
  execFileSync(binary, ['ca', 'revoke', 'pump', '--dir', path.dirname(file)]);
  await registry.update({ deviceId: 'pump', status: 'enabled' });
}

provisioning().then(hub).then(() => process.exit(0));
