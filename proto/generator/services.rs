//! Generates a client, a trait and a router for each gRPC service. They have the same names as
//! tonic's, and leave the work to `proto/src/client.rs` and `proto/src/server.rs`.

use std::sync::mpsc::Sender;

use prost_build::{Comments, Method, Service, ServiceGenerator};

/// The generator. It also passes each service on, because only prost knows its names in Rust.
pub(crate) struct Services(pub(crate) Sender<Service>);

impl ServiceGenerator for Services {
    fn generate(&mut self, service: Service, code: &mut String) {
        code.push_str(&generate_client(&service));
        code.push_str(&generate_server(&service));
        self.0.send(service).expect("the receiver outlives the generator");
    }
}

/// Generates the module that holds a service's client.
fn generate_client(service: &Service) -> String {
    let name = &service.name;
    let module = snake_case(name);
    let comments = doc(&service.comments);
    let methods: String =
        service.methods.iter().map(|method| generate_client_method(service, method)).collect();
    format!(
        "pub mod {module}_client {{
            use tonic::codegen::http::uri::PathAndQuery;
            use crate::Reply;
            use crate::client::{{self, Transport}};
            {comments}
            #[derive(Debug, Clone)]
            pub struct {name}Client<T>(tonic::client::Grpc<T>);
            impl<T: Transport> {name}Client<T> {{
                pub fn new(transport: T) -> Self {{
                    Self(tonic::client::Grpc::new(transport))
                }}
                /// Limits the size of a response. The default is 4 MiB.
                #[must_use]
                pub fn max_decoding_message_size(self, bytes: usize) -> Self {{
                    Self(self.0.max_decoding_message_size(bytes))
                }}
                /// Limits the size of a request. By default, there is no limit.
                #[must_use]
                pub fn max_encoding_message_size(self, bytes: usize) -> Self {{
                    Self(self.0.max_encoding_message_size(bytes))
                }}
                {methods}
            }}
        }}"
    )
}

fn generate_client_method(service: &Service, method: &Method) -> String {
    let Method { name, input_type, output_type, .. } = method;
    let (input, convert) = if method.client_streaming {
        (format!("IntoStreamingRequest<Message = super::{input_type}>"), "into_streaming_request")
    } else {
        (format!("IntoRequest<super::{input_type}>"), "into_request")
    };
    let output = stream_if(method.server_streaming, output_type);
    format!(
        "{} pub async fn {name}(&mut self, request: impl tonic::{input}) -> Reply<{output}> {{
            let path = PathAndQuery::from_static({:?});
            client::{}(&mut self.0, path, request.{convert}()).await
        }}",
        doc(&method.comments),
        path(service, method),
        kind(method),
    )
}

/// Generates the module that holds a service's trait, and the routes from paths to its methods.
fn generate_server(service: &Service) -> String {
    let name = &service.name;
    let module = snake_case(name);
    let comments = doc(&service.comments);
    let full_name = full_name(service);
    let methods: String = service.methods.iter().map(trait_method).collect();
    let routes: String = service.methods.iter().map(|method| route(service, method)).collect();
    format!(
        "pub mod {module}_server {{
            use std::sync::Arc;
            use crate::Reply;
            use crate::server::{{self, Call, ResponseFuture, Routes, Server}};
            pub const SERVICE_NAME: &str = {full_name:?};
            {comments}
            pub trait {name}: Send + Sync + 'static {{ {methods} }}
            pub type {name}Server<T> = Server<T, {name}Routes>;
            pub struct {name}Routes;
            impl<T: {name}> Routes<T> for {name}Routes {{
                const NAME: &'static str = SERVICE_NAME;
                fn route(handler: Arc<T>, call: Call) -> ResponseFuture {{
                    match call.path() {{ {routes} _ => call.unimplemented(), }}
                }}
            }}
        }}"
    )
}

/// Declares a method that returns `impl Future`, so that a handler is a plain `async fn`.
/// `#[async_trait]` would add lifetime bounds, which keep the compiler from caching its proof that
/// the daemon is `Send`. Repeating that proof took two thirds of the time to check the daemon.
fn trait_method(method: &Method) -> String {
    let Method { name, proto_name, output_type, .. } = method;
    let input = stream_if(method.client_streaming, &method.input_type);
    let (stream_type, output) = if method.server_streaming {
        let declaration = format!(
            "type {proto_name}Stream: tonic::codegen::tokio_stream::Stream<
                Item = Result<super::{output_type}, tonic::Status>> + Send + 'static;"
        );
        (declaration, format!("Self::{proto_name}Stream"))
    } else {
        (String::new(), format!("super::{output_type}"))
    };
    format!(
        "{stream_type} {} fn {name}(&self, request: tonic::Request<{input}>)
            -> impl Future<Output = Reply<{output}>> + Send;",
        doc(&method.comments),
    )
}

fn route(service: &Service, method: &Method) -> String {
    let erase = if method.server_streaming { "erase_stream" } else { "erase_message" };
    format!(
        "{:?} => call.{}(|request| async move {{
            server::{erase}(T::{}(&handler, request).await)
        }}),",
        path(service, method),
        kind(method),
        method.name,
    )
}

/// Returns the name of the function that makes or serves this kind of call.
fn kind(method: &Method) -> &'static str {
    match (method.client_streaming, method.server_streaming) {
        (false, false) => "unary",
        (false, true) => "server_streaming",
        (true, false) => "client_streaming",
        (true, true) => "streaming",
    }
}

pub(crate) fn full_name(service: &Service) -> String {
    format!("{}.{}", service.package, service.proto_name)
}

pub(crate) fn path(service: &Service, method: &Method) -> String {
    format!("/{}/{}", full_name(service), method.proto_name)
}

fn stream_if(is_stream: bool, message: &str) -> String {
    if is_stream {
        format!("tonic::Streaming<super::{message}>")
    } else {
        format!("super::{message}")
    }
}

fn doc(comments: &Comments) -> String {
    let mut text = String::new();
    comments.append_with_indent(0, &mut text);
    text
}

pub(crate) fn snake_case(name: &str) -> String {
    let mut snake = String::new();
    for c in name.chars() {
        if c.is_ascii_uppercase() && !snake.is_empty() {
            snake.push('_');
        }
        snake.push(c.to_ascii_lowercase());
    }
    snake
}
