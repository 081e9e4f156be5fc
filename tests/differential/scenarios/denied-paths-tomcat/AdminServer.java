import jakarta.servlet.http.HttpServlet;
import jakarta.servlet.http.HttpServletRequest;
import jakarta.servlet.http.HttpServletResponse;
import org.apache.catalina.startup.Tomcat;
import org.apache.coyote.http2.Http2Protocol;

/** Tomcat with an admin servlet. It is set to read backslashes and encoded slashes as separators, so that more spellings reach it. */
public class AdminServer extends HttpServlet {
    @Override
    protected void service(HttpServletRequest request, HttpServletResponse response) {
        if (getServletName().equals("admin")) {
            System.out.println("admin handler");
            response.setStatus(202);
        }
    }

    public static void main(String[] arguments) throws Exception {
        var tomcat = new Tomcat();
        tomcat.setPort(Integer.parseInt(System.getenv("POD_PORT")));
        var connector = tomcat.getConnector();
        connector.setProperty("address", System.getenv("POD_IP"));
        connector.setProperty("relaxedPathChars", "\\");
        connector.setAllowBackslash(true);
        connector.setEncodedSolidusHandling("decode");
        connector.addUpgradeProtocol(new Http2Protocol());
        var context = tomcat.addContext("", null);
        var admin = Tomcat.addServlet(context, "admin", new AdminServer());
        admin.addMapping("/admin/*");
        admin.addMapping("/api/keys");
        Tomcat.addServlet(context, "public", new AdminServer()).addMapping("/");
        tomcat.start();
        tomcat.getServer().await();
    }
}
