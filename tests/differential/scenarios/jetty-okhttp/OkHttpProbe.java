import java.io.IOException;
import java.time.Duration;
import java.util.List;
import java.util.Scanner;
import okhttp3.*;
import okio.BufferedSink;

/** The probe client with OkHttp. Usage: URL VERSION. */
public class OkHttpProbe {
  public static void main(String[] args) {
    var protocol = args[1].equals("2") ? Protocol.H2_PRIOR_KNOWLEDGE : Protocol.HTTP_1_1;
    var client = new OkHttpClient.Builder().protocols(List.of(protocol)).readTimeout(Duration.ofSeconds(20)).build();
    for (var input = new Scanner(System.in); input.hasNext(); ) {
      String method = input.next(), target = input.next(), content = "x".repeat(input.nextInt()), framing = input.next();
      var request = new Request.Builder().url(args[0] + target).header("x-padding", "x".repeat(input.nextInt()));
      request.method(method, content.isEmpty() ? null : upload(content, framing.equals("chunked")));
      if (framing.equals("expect")) request.header("Expect", "100-continue");
      try (var response = client.newCall(request.build()).execute()) {
        var body = response.body().string();
        System.out.printf("%d %d %.60s%n", response.code(), body.length(), body.replaceAll("\\s", " "));
      } catch (IOException error) {
        System.err.println(target + ": " + error);
        System.out.println("failed");
      }
    }
    System.exit(0);
  }

  static RequestBody upload(String content, boolean isChunked) {
    return new RequestBody() {
      public MediaType contentType() { return MediaType.get("text/plain"); }
      public long contentLength() { return isChunked ? -1 : content.length(); }
      public void writeTo(BufferedSink sink) throws IOException { sink.writeUtf8(content); }
    };
  }
}
