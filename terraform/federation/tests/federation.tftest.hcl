mock_provider "helm" {}
mock_provider "kubernetes" {}

variables {
  domain = "sealane.example.org"
  cloud = {
    server_load_balancer = {
      annotations   = { internal = "true" }
      source_ranges = ["10.0.0.0/8", "fd00::/32"]
    }
    service_account_annotations = { role = "backups" }
    pod_labels                  = { use = "true" }
    backup_destination          = "s3://acme-backups/federation"
  }
}

run "three_servers_that_agents_find_by_name" {
  command = plan

  assert {
    condition = yamldecode(helm_release.federation.values[0]).servers.addresses == [
      for index in range(3) : {
        grpc   = "${index}.sealane.example.org:7443"
        status = "sealane-federation-${index}.sealane-federation.sealane-system.svc.cluster.local:7444"
      }
    ]
    error_message = "Each server has a name of its own under the domain."
  }
  assert {
    condition     = output.servers == [for index in range(3) : "${index}.sealane.example.org:7443"]
    error_message = "The output `servers` has all names."
  }
  assert {
    condition = alltrue([for service in kubernetes_service_v1.server : (
      service.spec[0].load_balancer_source_ranges == toset(["10.0.0.0/8", "fd00::/32"])
      && service.metadata[0].annotations.internal == "true"
      && [for port in service.spec[0].port : port.port] == [7443]
    )])
    error_message = "The load balancers open port 7443 to the members alone, with the cloud's annotations."
  }
  assert {
    condition = yamldecode(helm_release.federation.values[0]).backup == {
      enabled             = true
      schedule            = "17 */6 * * *"
      keep                = 28
      destination         = "s3://acme-backups/federation"
      existingSecret      = ""
      metadataCredentials = false
    }
    error_message = "Backups go to the cloud's bucket every six hours."
  }
  assert {
    condition = (
      yamldecode(helm_release.federation.values[0]).serviceAccount.annotations == { role = "backups" }
      && yamldecode(helm_release.federation.values[0]).commonLabels == { use = "true" }
    )
    error_message = "The pods have the identity that may write backups."
  }
  assert {
    condition     = length(kubernetes_secret_v1.kept) == 0 && helm_release.federation.repository == null
    error_message = "The servers make the root key, and the charts are those beside the module."
  }
}

run "pinned_charts_of_a_repository" {
  command = plan

  variables {
    servers = 1
    backup  = null
    charts  = { repository = "oci://registry.example.org/charts", version = "0.1.0" }
    image   = { registry = "registry.example.org", pull_secrets = ["registry"] }
    values  = ["servers: {log: debug}"]
  }

  assert {
    condition = [for release in [helm_release.kept, helm_release.federation] : "${release.repository}/${release.chart}:${release.version}"] == [
      "oci://registry.example.org/charts/sealane-crds:0.1.0", "oci://registry.example.org/charts/sealane-federation:0.1.0"
    ]
    error_message = "Both charts come from the repository, in the stated version."
  }
  assert {
    condition     = yamldecode(helm_release.federation.values[0]).image.pullSecrets == [{ name = "registry" }]
    error_message = "The image is pulled with the Secret."
  }
  assert {
    condition     = !yamldecode(helm_release.federation.values[0]).backup.enabled && helm_release.federation.values[1] == "servers: {log: debug}"
    error_message = "No backups, and the user's values go last."
  }
}

run "a_rebuilt_hub_gets_its_root_key_and_its_state_back" {
  command = plan

  variables {
    root_key = "{\"root.key\": \"a2V5\"}"
    restore  = true
  }

  assert {
    condition     = kubernetes_secret_v1.kept[0].metadata[0].name == "sealane-federation" && kubernetes_secret_v1.kept[0].binary_data == null
    error_message = "The Secret gets the key by an argument that no state keeps."
  }
  assert {
    condition     = yamldecode(helm_release.federation.values[0]).restore.from == "s3://acme-backups/federation"
    error_message = "The servers begin with the newest backup."
  }
}

run "refuses_aks_automatic" {
  command = plan
  variables {
    backup = null
    cloud = {
      server_load_balancer = { source_ranges = ["10.0.0.0/8"] }
      preflight_checks     = ["aks-automatic"]
    }
  }
  override_data {
    target = data.kubernetes_resources.aks_automatic
    values = { objects = [{ kind = "ValidatingAdmissionPolicy" }] }
  }
  expect_failures = [data.kubernetes_resources.aks_automatic]
}

run "refuses_bad_values" {
  command = plan

  variables {
    domain          = "Sealane"
    servers         = 2
    storage         = { size = "8GB" }
    trust_domain    = "acme!"
    certificate_ttl = "8d"
    image           = { digest = "latest" }
    charts          = { repository = "oci://registry.example.org", version = "~> 0.1" }
    backup          = { schedule = "hourly" }
  }

  expect_failures = [
    var.domain, var.servers, var.storage, var.trust_domain, var.certificate_ttl, var.image, var.charts, var.backup,
  ]
}

run "refuses_to_keep_no_backup" {
  command = plan
  variables {
    backup = { keep = 0 }
  }
  expect_failures = [var.backup]
}

run "refuses_backups_without_a_bucket" {
  command = plan
  variables {
    cloud = { server_load_balancer = { source_ranges = ["10.0.0.0/8"] } }
  }
  expect_failures = [var.backup]
}

run "refuses_a_rebuild_without_the_key" {
  command = plan
  variables {
    restore = true
  }
  expect_failures = [var.restore]
}

run "refuses_to_let_everybody_in" {
  command = plan
  variables {
    backup = null
    cloud  = { server_load_balancer = { source_ranges = [] } }
  }
  expect_failures = [var.cloud]
}

run "refuses_a_wide_network" {
  command = plan
  variables {
    backup = null
    cloud  = { server_load_balancer = { source_ranges = ["0.0.0.0/7"] } }
  }
  expect_failures = [var.cloud]
}

run "refuses_a_rebuild_without_backups" {
  command = plan
  variables {
    restore  = true
    root_key = "{\"root.key\": \"a2V5\"}"
    backup   = null
  }
  expect_failures = [helm_release.federation]
}
