# OpenBao's agent logs in, and renders a secret, a folder and a certificate.

auto_auth {
  method "approle" {
    config = {
      role_id_file_path   = "role-id"
      secret_id_file_path = "secret-id"
    }
  }
}

template {
  destination = "password"
  contents    = "{{ with secret \"secret/app/db\" }}{{ .Data.data.password }}{{ end }}"
}

template {
  destination = "names"
  contents    = "{{ secrets \"secret/metadata/app\" }}"
}

template {
  destination = "cert.pem"
  contents    = "{{ with pkiCert \"pki/issue/web\" \"common_name=a.example\" }}{{ .Cert }}{{ .CA }}{{ end }}"
}
