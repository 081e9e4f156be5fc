disable_clustering = true
disable_mlock      = true

storage "inmem" {}

listener "tcp" {
  address     = "@ADDRESS@"
  tls_disable = true
}
