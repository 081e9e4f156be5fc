import io.grpc.*;
import io.grpc.netty.shaded.io.grpc.netty.NettyServerBuilder;
import io.grpc.stub.ServerCalls;
import io.grpc.stub.StreamObserver;
import java.io.*;
import java.net.InetSocketAddress;
import java.util.concurrent.TimeUnit;

/** Returns each message of a stream, and fails the call at an empty message. Usage: HOST PORT. */
public class EchoServer {
  record Bytes() implements MethodDescriptor.Marshaller<byte[]> {
    public InputStream stream(byte[] message) { return new ByteArrayInputStream(message); }

    public byte[] parse(InputStream stream) {
      try {
        return stream.readAllBytes();
      } catch (IOException error) {
        throw new UncheckedIOException(error);
      }
    }
  }

  record Echo(StreamObserver<byte[]> responses) implements StreamObserver<byte[]> {
    public void onNext(byte[] message) {
      if (message.length > 0) responses.onNext(message);
      else responses.onError(Status.ABORTED.asException());
    }

    public void onError(Throwable error) { System.err.println(error); }

    public void onCompleted() { responses.onCompleted(); }
  }

  public static void main(String[] args) throws Exception {
    var method = MethodDescriptor.newBuilder(new Bytes(), new Bytes())
        .setType(MethodDescriptor.MethodType.BIDI_STREAMING).setFullMethodName("Test/Echo").build();
    var service = ServerServiceDefinition.builder("Test").addMethod(method, ServerCalls.asyncBidiStreamingCall(Echo::new));
    NettyServerBuilder.forAddress(new InetSocketAddress(args[0], Integer.parseInt(args[1])))
        .maxConnectionAge(1, TimeUnit.SECONDS).maxConcurrentCallsPerConnection(10)
        .addService(service.build()).build().start().awaitTermination();
  }
}
