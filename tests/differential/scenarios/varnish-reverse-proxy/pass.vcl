vcl 4.1;

backend default {
  .host = "@BACKEND@";
}

sub vcl_recv {
  return (pass);
}
