// Kestrel behind an ingress. It serves the page, repeats what it saw of a request, and prints the page's report. Usage: ADDRESS VERSION PAGE.
using System.Net;
using Microsoft.AspNetCore.Server.Kestrel.Core;

var builder = WebApplication.CreateSlimBuilder();
var protocols = args[1] == "2" ? HttpProtocols.Http2 : HttpProtocols.Http1;
builder.WebHost.ConfigureKestrel(kestrel => kestrel.Listen(IPEndPoint.Parse(args[0]), port => port.Protocols = protocols));
builder.Logging.ClearProviders();
var app = builder.Build();
app.UseWebSockets();
app.MapGet("/", () => Results.File(args[2], "text/html"));
app.MapGet("/text", () => new string('x', 4096));
app.MapPost("/report", async (HttpRequest request) => Console.WriteLine(await new StreamReader(request.Body).ReadToEndAsync()));
app.Map("/socket", async (HttpContext context) =>
{
    using var socket = await context.WebSockets.AcceptWebSocketAsync();
    await socket.ReceiveAsync(new byte[1], context.RequestAborted);
});
app.MapGet("/{**path}", (HttpRequest request) => new
{
    request.Protocol,
    request.Scheme,
    Query = request.QueryString.Value,
    Headers = request.Headers.ToDictionary(header => header.Key.ToLowerInvariant(), header => header.Value.ToString()),
});
app.Run();
