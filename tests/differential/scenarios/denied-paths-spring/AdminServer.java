import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.EnableAutoConfiguration;
import org.springframework.http.ResponseEntity;
import org.springframework.web.bind.annotation.GetMapping;
import org.springframework.web.bind.annotation.RestController;

/** A Spring controller with an admin handler. The arguments are Spring properties. */
@EnableAutoConfiguration
@RestController
public class AdminServer {
  public static void main(String[] args) {
    SpringApplication.run(AdminServer.class, args);
  }

  @GetMapping({"/admin/**", "/api/keys"})
  ResponseEntity<Void> admin() {
    System.out.println("admin handler");
    return ResponseEntity.accepted().build();
  }

  @GetMapping("/**")
  ResponseEntity<Void> other() {
    return ResponseEntity.ok().build();
  }
}
