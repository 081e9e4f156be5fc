import java.util.Objects;
import org.eclipse.jetty.http2.server.HTTP2CServerConnectionFactory;
import org.eclipse.jetty.io.Content;
import org.eclipse.jetty.server.*;
import org.eclipse.jetty.util.BufferUtil;
import org.eclipse.jetty.util.Callback;

/** The probe server with Jetty. Usage: HOST PORT. */
public class JettyServer extends Handler.Abstract {
  public static void main(String[] args) throws Exception {
    var server = new Server();
    var connector = new ServerConnector(server, new HttpConnectionFactory(), new HTTP2CServerConnectionFactory());
    connector.setHost(args[0]);
    connector.setPort(Integer.parseInt(args[1]));
    server.addConnector(connector);
    server.setHandler(new JettyServer());
    server.start();
  }

  @Override
  public boolean handle(Request request, Response response, Callback done) throws Exception {
    var uri = request.getHttpURI();
    int number = String.valueOf(uri.getQuery()).matches("\\d+") ? Integer.parseInt(uri.getQuery()) : 0;
    var body = "x".repeat(number);
    switch (uri.getPath()) {
      case "/status" -> {
        response.setStatus(number);
        body = "";
      }
      case "/refuse" -> response.setStatus(413);
      case "/download" -> Content.Sink.write(response, false, BufferUtil.EMPTY_BUFFER);
      default -> {
        Thread.sleep(number);
        int padding = Objects.toString(request.getHeaders().get("x-padding"), "").length();
        int length = Content.Source.asInputStream(request).readAllBytes().length;
        body = "%s %s %d %d".formatted(request.getMethod(), uri.getPathQuery(), length, padding);
      }
    }
    Content.Sink.write(response, true, body, done);
    return true;
  }
}
