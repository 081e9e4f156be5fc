// The probe server with Kestrel, and the probe client with HttpClient. Usage: server ADDRESS VERSION, or client URL VERSION.
using System.Net;
using Microsoft.AspNetCore.Http.Features;
using Microsoft.AspNetCore.Server.Kestrel.Core;

var isHttp2 = args[2] == "2";
if (args[0] == "server")
{
    var builder = WebApplication.CreateSlimBuilder();
    var protocols = isHttp2 ? HttpProtocols.Http2 : HttpProtocols.Http1;
    builder.WebHost.ConfigureKestrel(kestrel => kestrel.Listen(IPEndPoint.Parse(args[1]), port => port.Protocols = protocols));
    var app = builder.Build();
    app.Run(Handle);
    app.Run();
    return;
}
var handler = new SocketsHttpHandler { Expect100ContinueTimeout = TimeSpan.FromMinutes(1) };
var client = new HttpClient(handler) { Timeout = TimeSpan.FromSeconds(20) };
while (Console.ReadLine()?.Split(' ') is [var method, var target, var size, var framing, var padding])
{
    var request = new HttpRequestMessage(new HttpMethod(method), args[1] + target)
    {
        Version = isHttp2 ? HttpVersion.Version20 : HttpVersion.Version11,
        VersionPolicy = HttpVersionPolicy.RequestVersionExact,
        Content = size == "0" ? null : new StringContent(new string('x', int.Parse(size))),
        Headers = { ExpectContinue = framing == "expect", TransferEncodingChunked = framing == "chunked" },
    };
    request.Headers.Add("x-padding", new string('x', int.Parse(padding)));
    try
    {
        using var response = await client.SendAsync(request);
        var body = await response.Content.ReadAsStringAsync();
        var start = body[..Math.Min(60, body.Length)].ReplaceLineEndings(" ");
        Console.WriteLine($"{(int)response.StatusCode} {body.Length} {start}");
    }
    catch (Exception error)
    {
        Console.Error.WriteLine($"{target}: {error.GetBaseException().Message}");
        Console.WriteLine("failed");
    }
}

static async Task Handle(HttpContext context)
{
    var (request, response) = (context.Request, context.Response);
    int.TryParse(request.QueryString.ToString().TrimStart('?'), out var number);
    switch (request.Path.Value)
    {
        case "/status":
            response.StatusCode = number;
            return;
        case "/refuse":
            response.StatusCode = 413;
            await response.WriteAsync(new string('x', number));
            return;
        case "/download":
            await response.WriteAsync(new string('x', number));
            return;
        case "/late":
            await Task.Delay(number);
            break;
    }
    var body = await new StreamReader(request.Body).ReadToEndAsync();
    var target = context.Features.Get<IHttpRequestFeature>().RawTarget;
    await response.WriteAsync($"{request.Method} {target} {body.Length} {request.Headers["x-padding"].ToString().Length}");
}
