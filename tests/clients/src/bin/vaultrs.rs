//! Exercises the common calls of vaultrs, which rejects any response that lacks an expected field.

use std::collections::HashMap;

use vaultrs::api::kv2::requests::{SetSecretMetadataRequest, SetSecretRequestOptions};
use vaultrs::api::pki::requests::GenerateCertificateRequest;
use vaultrs::client::{Client, VaultClient, VaultClientSettingsBuilder};
use vaultrs::error::ClientError::APIError;
use vaultrs::{auth, kv2, pki, sys, token};

type Fields = HashMap<String, String>;

const MOUNT: &str = "secret";
const PATH: &str = "app/db";

#[tokio::main(flavor = "current_thread")]
async fn main() {
    #[expect(deprecated, reason = "this client needs no post-quantum key exchange")]
    rustls::crypto::ring::default_provider().install_default().unwrap();
    let settings = VaultClientSettingsBuilder::default().build().unwrap();
    let mut client = VaultClient::new(settings).unwrap();
    assert!(!sys::health(&client).await.unwrap().sealed);
    assert!(sys::mount::list(&client).await.unwrap().contains_key("secret/"));
    assert!(sys::auth::list(&client).await.unwrap().contains_key("token/"));
    assert!(!kv2::config::read(&client, MOUNT).await.unwrap().cas_required);

    let secret_id = std::env::var("SECRET_ID").unwrap();
    let login = auth::approle::login(&client, "approle", "app", &secret_id).await.unwrap();
    client.set_token(&login.client_token);
    assert!(token::lookup_self(&client).await.unwrap().ttl > 0);
    assert!(token::renew_self(&client, Some("30m")).await.unwrap().renewable);
    let child = token::new(&client, None).await.unwrap();
    client.set_token(&child.client_token);

    exercise_secrets(&client).await;
    exercise_certificates(&client).await;

    token::revoke_self(&client).await.unwrap();
    assert!(matches!(token::lookup_self(&client).await, Err(APIError { code: 403, .. })));
}

async fn exercise_secrets(client: &VaultClient) {
    let [first, second] = ["one", "two"].map(|value| Fields::from([("password".into(), value.into())]));
    let read = || kv2::read::<Fields>(client, MOUNT, PATH);
    let set =
        |cas| kv2::set_with_options(client, MOUNT, PATH, &second, SetSecretRequestOptions { cas });
    assert_eq!(kv2::set(client, MOUNT, PATH, &first).await.unwrap().version, 1);
    assert!(matches!(set(0).await, Err(APIError { code: 400, .. })));
    assert_eq!(set(1).await.unwrap().version, 2);
    assert_eq!(kv2::read_version::<Fields>(client, MOUNT, PATH, 1).await.unwrap(), first);
    assert_eq!(kv2::list(client, MOUNT, "app").await.unwrap(), ["db"]);

    kv2::delete_latest(client, MOUNT, PATH).await.unwrap();
    assert!(read().await.is_err());
    kv2::undelete_versions(client, MOUNT, PATH, vec![2]).await.unwrap();
    assert_eq!(read().await.unwrap(), second);
    kv2::destroy_versions(client, MOUNT, PATH, vec![1]).await.unwrap();

    let mut settings = SetSecretMetadataRequest::builder();
    kv2::set_metadata(client, MOUNT, PATH, Some(settings.max_versions(4_u64))).await.unwrap();
    let metadata = kv2::read_metadata(client, MOUNT, PATH).await.unwrap();
    assert!(metadata.max_versions == 4 && metadata.versions["1"].destroyed);
    kv2::delete_metadata(client, MOUNT, PATH).await.unwrap();
    assert!(matches!(read().await, Err(APIError { code: 404, .. })));
}

async fn exercise_certificates(client: &VaultClient) {
    let mut request = GenerateCertificateRequest::builder();
    let issued = pki::cert::generate(client, "pki", "web", Some(request.common_name("a.example")));
    let serial = issued.await.unwrap().serial_number;
    assert!(pki::cert::revoke(client, "pki", &serial).await.unwrap().revocation_time > 0);
}
