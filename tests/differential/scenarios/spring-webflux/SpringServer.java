import java.time.Duration;
import java.util.Objects;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.EnableAutoConfiguration;
import org.springframework.context.annotation.Bean;
import org.springframework.web.reactive.function.server.*;
import reactor.core.publisher.Mono;

/** The probe server with Spring Boot's WebFlux on Netty. The arguments are Spring properties. */
@EnableAutoConfiguration
public class SpringServer {
  public static void main(String[] args) {
    SpringApplication.run(SpringServer.class, args);
  }

  @Bean
  RouterFunction<ServerResponse> routes() {
    return RouterFunctions.route(RequestPredicates.all(), SpringServer::handle);
  }

  static Mono<ServerResponse> handle(ServerRequest request) {
    var query = Objects.toString(request.uri().getRawQuery(), "");
    int number = query.matches("\\d+") ? Integer.parseInt(query) : 0;
    int padding = Objects.toString(request.headers().firstHeader("x-padding"), "").length();
    var body = Mono.just("x".repeat(number)).flux();
    return switch (request.path()) {
      case "/status" -> ServerResponse.status(number).build();
      case "/refuse" -> ServerResponse.status(413).body(body, String.class);
      case "/download" -> ServerResponse.ok().body(body, String.class);
      default -> Mono.delay(Duration.ofMillis(number))
          .then(request.bodyToFlux(byte[].class).reduce(0, (length, part) -> length + part.length))
          .map(length -> "%s %s?%s %d %d".formatted(request.method(), request.path(), query, length, padding))
          .flatMap(ServerResponse.ok()::bodyValue);
    };
  }
}
