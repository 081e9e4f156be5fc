# The probe server for Puma.
run(lambda do |env|
  number = env["QUERY_STRING"].to_i
  case env["PATH_INFO"]
  when "/status" then [number, {}, []]
  when "/refuse" then [413, {}, ["x" * number]]
  when "/download" then [200, {}, ["x" * number].each]
  else
    sleep number / 1000.0 if env["PATH_INFO"] == "/late"
    fields = [env["REQUEST_METHOD"], env["REQUEST_URI"], env["rack.input"].read.size, env["HTTP_X_PADDING"].to_s.size]
    [200, {}, [fields.join(" ")]]
  end
end)
