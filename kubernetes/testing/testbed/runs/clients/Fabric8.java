import io.fabric8.kubernetes.api.model.ConfigMap;
import io.fabric8.kubernetes.api.model.ConfigMapBuilder;
import io.fabric8.kubernetes.client.KubernetesClientBuilder;
import io.fabric8.kubernetes.client.Watcher;
import io.fabric8.kubernetes.client.WatcherException;
import java.io.BufferedReader;
import java.io.ByteArrayOutputStream;
import java.io.InputStreamReader;
import java.util.List;
import java.util.concurrent.LinkedBlockingQueue;

/** Lists, watches, runs a command and reads logs with the fabric8 client. script/long-run clients runs it. */
class Fabric8 {
    static void expect(String what, Object found, Object expected) {
        if (!expected.equals(found)) throw new AssertionError(what + ": expected " + expected + ", found " + found);
    }

    public static void main(String[] arguments) throws Exception {
        try (var client = new KubernetesClientBuilder().build()) {
            var pods = client.pods().inAnyNamespace().list().getItems();
            expect("list", pods.stream().anyMatch(pod -> pod.getMetadata().getName().equals("target")), true);

            var maps = client.configMaps().inNamespace("default");
            var events = new LinkedBlockingQueue<String>();
            maps.withName("fabric8").watch(new Watcher<ConfigMap>() {
                public void eventReceived(Action action, ConfigMap map) { events.add(action.name()); }
                public void onClose(WatcherException error) { events.add(error.toString()); }
            });
            maps.resource(new ConfigMapBuilder().withNewMetadata().withName("fabric8").endMetadata().build()).create();
            maps.withName("fabric8").delete();
            expect("watch", List.of(events.take(), events.take()), List.of("ADDED", "DELETED"));

            var pod = client.pods().inNamespace("default").withName("target");
            expect("log", pod.getLog(), "started\n");
            try (var log = pod.watchLog()) {
                expect("followed log", new BufferedReader(new InputStreamReader(log.getOutput())).readLine(), "started");
            }

            ByteArrayOutputStream stdout = new ByteArrayOutputStream(), stderr = new ByteArrayOutputStream();
            var streams = pod.redirectingInput().writingOutput(stdout).writingError(stderr);
            try (var exec = streams.exec("sh", "-c", "read line; echo $line; echo error >&2; exit 3")) {
                exec.getInput().write("input\n".getBytes());
                exec.getInput().flush();
                var found = List.of(exec.exitCode().get(), stdout.toString(), stderr.toString());
                expect("exec", found, List.of(3, "input\n", "error\n"));
            }
        }
    }
}
