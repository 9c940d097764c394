//! Load generators that create secrets and read configs.

use coffer_proto::v1::configs_client::ConfigsClient;
use coffer_proto::v1::secrets_client::SecretsClient;
use coffer_proto::v1::{CreateSecretsRequest, InspectSecretRequest, NewValue, SecretSpec};
use tonic::Status;

use crate::wire::Wire;

/// A client that creates uniquely named secrets.
pub struct Creator {
    client: SecretsClient<Wire>,
    /// A name prefix that is unique to this client.
    prefix: String,
    next: usize,
    /// The number of secrets per request.
    batch: usize,
    /// The size of each value in bytes.
    size: usize,
}

impl Creator {
    pub fn new(channel: Wire, prefix: String, batch: usize, size: usize) -> Self {
        let client = SecretsClient::new(channel).max_encoding_message_size(usize::MAX);
        Self { client, prefix, next: 0, batch, size }
    }

    /// Creates the next batch of secrets.
    pub async fn create(&mut self) -> Result<(), Status> {
        let first = self.next;
        self.next += self.batch;
        let values = (first..self.next).map(|number| {
            let name = format!("{}-{number}", self.prefix);
            let spec = Some(SecretSpec { name, ..SecretSpec::default() });
            NewValue { spec, value: vec![0xa5; self.size], ..NewValue::default() }
        });
        let request = CreateSecretsRequest { values: values.collect(), request_id: Vec::new() };
        self.client.create(request).await.map(drop)
    }
}

/// A client that performs linearizable reads of one config and its value.
pub struct Reader {
    client: ConfigsClient<Wire>,
    name: String,
}

impl Reader {
    pub fn new(channel: Wire, name: &str) -> Self {
        Self { client: ConfigsClient::new(channel), name: name.to_owned() }
    }

    /// Creates the config to be read.
    pub async fn create_config(&mut self, size: usize) -> Result<(), Status> {
        let spec = Some(SecretSpec { name: self.name.clone(), ..SecretSpec::default() });
        let value = NewValue { spec, value: vec![0xa5; size], ..NewValue::default() };
        let request = CreateSecretsRequest { values: vec![value], request_id: Vec::new() };
        self.client.create(request).await.map(drop)
    }

    pub async fn read(&mut self) -> Result<(), Status> {
        let request = InspectSecretRequest { reference: self.name.clone() };
        self.client.inspect(request).await.map(drop)
    }
}
