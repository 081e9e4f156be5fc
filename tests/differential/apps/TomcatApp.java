import jakarta.servlet.http.HttpServlet;
import jakarta.servlet.http.HttpServletRequest;
import jakarta.servlet.http.HttpServletResponse;
import java.io.File;
import java.io.IOException;
import java.io.OutputStream;
import org.apache.catalina.startup.Tomcat;
import org.apache.coyote.http2.Http2Protocol;

/** Tomcat with h2c and its default limits. It responds with its service's name and the size of the request's body. */
public class TomcatApp extends HttpServlet {
    @Override
    protected void service(HttpServletRequest request, HttpServletResponse response) throws IOException {
        switch (request.getRequestURI()) {
            case "/fail" -> response.setStatus(500);
            case "/read-late" -> sleep(500);
            case "/poll" -> {
                System.out.println("poll started");
                while (!new File("../release").exists()) {
                    sleep(100);
                }
            }
            default -> {}
        }
        long size = request.getInputStream().transferTo(OutputStream.nullOutputStream());
        response.setHeader("x-pod", System.getenv("POD_NAME"));
        response.getWriter().print(System.getenv("SERVICE_NAME") + " " + size);
    }

    private static void sleep(long millis) throws IOException {
        try {
            Thread.sleep(millis);
        } catch (InterruptedException error) {
            throw new IOException(error);
        }
    }

    public static void main(String[] arguments) throws Exception {
        var tomcat = new Tomcat();
        tomcat.setPort(Integer.parseInt(System.getenv("POD_PORT")));
        tomcat.getConnector().setProperty("address", System.getenv("POD_IP"));
        tomcat.getConnector().addUpgradeProtocol(new Http2Protocol());
        Tomcat.addServlet(tomcat.addContext("", null), "app", new TomcatApp()).addMapping("/*");
        tomcat.start();
        tomcat.getServer().await();
    }
}
