# The probe client with Net::HTTP. Usage: URL.
require "net/http"
require "stringio"

url = URI(ARGV[0])
Net::HTTP.start(url.host, url.port, continue_timeout: 60, read_timeout: 20) do |http|
  $stdin.each_line do |line|
    method, target, size, framing, padding = line.split
    headers = { "x-padding" => "x" * padding.to_i, "content-type" => "text/plain" }
    request = Net::HTTPGenericRequest.new(method, size != "0", method != "HEAD", target, headers)
    request["expect"] = "100-continue" if framing == "expect"
    if framing == "chunked"
      request["transfer-encoding"] = "chunked"
      request.body_stream = StringIO.new("x" * size.to_i)
    elsif size != "0"
      request.body = "x" * size.to_i
    end
    response = http.request(request)
    puts "#{response.code} #{response.body.to_s.size} #{response.body.to_s[0, 60].split.join(" ")}"
  rescue IOError, SystemCallError, Timeout::Error => error
    warn "#{target}: #{error.inspect}"
    puts "failed"
  end
end
