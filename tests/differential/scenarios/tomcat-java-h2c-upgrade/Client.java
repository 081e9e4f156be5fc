import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse.BodyHandlers;

/** Gets each URL with one default HttpClient, and prints "POD PATH STATUS BODY". */
public class Client {
    public static void main(String[] urls) throws Exception {
        var client = HttpClient.newHttpClient();
        for (String url : urls) {
            var response = client.send(HttpRequest.newBuilder(URI.create(url)).build(), BodyHandlers.ofString());
            String pod = response.headers().firstValue("x-pod").orElse("none");
            System.out.println(pod + " " + response.uri().getPath() + " " + response.statusCode() + " " + response.body().trim());
        }
    }
}
