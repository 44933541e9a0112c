import com.google.gson.reflect.TypeToken;
import io.kubernetes.client.Exec;
import io.kubernetes.client.PodLogs;
import io.kubernetes.client.openapi.apis.CoreV1Api;
import io.kubernetes.client.openapi.models.V1ConfigMap;
import io.kubernetes.client.openapi.models.V1ObjectMeta;
import io.kubernetes.client.util.Config;
import io.kubernetes.client.util.Watch;
import java.io.BufferedReader;
import java.io.InputStream;
import java.io.InputStreamReader;
import java.util.List;

/** Lists, watches, runs a command and reads logs with the official Java client. script/long-run clients runs it. */
class Official {
    static void expect(String what, Object found, Object expected) {
        if (!expected.equals(found)) throw new AssertionError(what + ": expected " + expected + ", found " + found);
    }

    static String firstLine(InputStream stream) throws Exception {
        return new BufferedReader(new InputStreamReader(stream)).readLine();
    }

    public static void main(String[] arguments) throws Exception {
        // The client's threads would keep the program running after a failure.
        Thread.currentThread().setUncaughtExceptionHandler((thread, error) -> {
            error.printStackTrace();
            System.exit(1);
        });
        var client = Config.defaultClient().setReadTimeout(0);
        var api = new CoreV1Api(client);
        var pods = api.listPodForAllNamespaces().execute().getItems();
        expect("list", pods.stream().anyMatch(pod -> pod.getMetadata().getName().equals("target")), true);

        var version = api.listNamespacedConfigMap("default").execute().getMetadata().getResourceVersion();
        api.createNamespacedConfigMap("default", new V1ConfigMap().metadata(new V1ObjectMeta().name("official"))).execute();
        api.deleteNamespacedConfigMap("official", "default").execute();
        var call = api.listNamespacedConfigMap("default").resourceVersion(version).watch(true).buildCall(null);
        try (var watch = Watch.createWatch(client, call, new TypeToken<Watch.Response<V1ConfigMap>>() {}.getType())) {
            expect("watch", List.of(watch.next().type, watch.next().type), List.of("ADDED", "DELETED"));
        }

        expect("log", api.readNamespacedPodLog("target", "default").execute(), "started\n");
        expect("followed log", firstLine(new PodLogs(client).streamNamespacedPodLog("default", "target", "target")), "started");

        String[] command = {"sh", "-c", "read line; echo $line; echo error >&2; exit 3"};
        var exec = new Exec(client).exec("default", "target", command, true, false);
        InputStream stdout = exec.getInputStream(), stderr = exec.getErrorStream();
        exec.getOutputStream().write("input\n".getBytes());
        exec.getOutputStream().flush();
        expect("exec", List.of(firstLine(stdout), firstLine(stderr), exec.waitFor()), List.of("input", "error", 3));
        System.exit(0);
    }
}
