// Lists, watches, runs a command and reads logs with the JavaScript client. script/long-run clients runs it.
const assert = require("node:assert/strict");
const { once } = require("node:events");
const { PassThrough } = require("node:stream");
const { pathToFileURL } = require("node:url");

async function main() {
  // Only require() searches NODE_PATH, and the library is an ES module.
  const k8s = await import(pathToFileURL(require.resolve("@kubernetes/client-node")));
  const config = new k8s.KubeConfig();
  config.loadFromDefault();
  const [api, namespace] = [config.makeApiClient(k8s.CoreV1Api), "default"];
  assert((await api.listPodForAllNamespaces()).items.some((pod) => pod.metadata.name === "target"));

  const { resourceVersion } = (await api.listNamespacedConfigMap({ namespace })).metadata;
  await api.createNamespacedConfigMap({ namespace, body: { metadata: { name: "javascript" } } });
  await api.deleteNamespacedConfigMap({ namespace, name: "javascript" });
  const events = [];
  await new Promise((resolve, reject) => {
    const onEvent = (type) => events.push(type) === 2 && resolve();
    new k8s.Watch(config).watch("/api/v1/namespaces/default/configmaps", { resourceVersion }, onEvent, reject);
  });
  assert.deepEqual(events, ["ADDED", "DELETED"]);

  assert.equal(await api.readNamespacedPodLog({ namespace, name: "target" }), "started\n");
  const [log, stdin, stdout, stderr] = Array.from({ length: 4 }, () => new PassThrough());
  const firstChunk = async (stream) => String(await once(stream, "data"));
  await new k8s.Log(config).log(namespace, "target", "target", log, { follow: true });
  assert.equal(await firstChunk(log), "started\n");

  const command = ["sh", "-c", "read line; echo $line; echo error >&2; exit 3"];
  stdin.write("input\n");
  const status = new Promise((resolve, reject) => {
    new k8s.Exec(config).exec(namespace, "target", "target", command, stdout, stderr, stdin, false, resolve).catch(reject);
  });
  const found = await Promise.all([firstChunk(stdout), firstChunk(stderr), status]);
  assert.deepEqual([found[0], found[1], found[2].details.causes[0].message], ["input\n", "error\n", "3"]);
  process.exit(0);
}

process.exitCode = 1;
main();
