//! Calls a server through the shared client code, without a connection between them.

use prost::bytes::BufMut;
use tonic::Code;
use tonic::client::Grpc;
use tonic::codec::EncodeBuf;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::codegen::tokio_stream;

use super::*;
use crate::client;
use crate::swarmkit::PublishLogsMessage as Text;

/// Returns what it receives. Its state counts the requests that the client still holds.
struct Echo;

impl Routes<()> for Echo {
    const NAME: &'static str = "Echo";

    fn route(state: Arc<()>, call: Call) -> ResponseFuture {
        match call.path() {
            "/unary" => call.unary(|request: Request<Text>| async {
                let (metadata, extensions, text) = request.into_parts();
                erase_message(Ok(Response::from_parts(metadata, text, extensions)))
            }),
            "/twice" => call.server_streaming(|request: Request<Text>| async {
                let texts = vec![Ok(request.into_inner()); 2];
                erase_stream(Ok(Response::new(tokio_stream::iter(texts))))
            }),
            "/join" => call.client_streaming(|request| async {
                erase_message(Ok(Response::new(text(&join_texts(request.into_inner()).await))))
            }),
            "/streaming" => call.streaming(|request: Request<Streaming<Text>>| async {
                erase_stream(Ok(Response::new(request.into_inner())))
            }),
            "/references" => call.unary(|_: Request<Text>| async move {
                erase_message(Ok(Response::new(text(&Arc::strong_count(&state).to_string()))))
            }),
            _ => call.unimplemented(),
        }
    }
}

/// A request with arbitrary bytes, which holds a reference to the server's state.
struct Raw(Vec<u8>, #[expect(dead_code, reason = "only counted")] Arc<()>);

impl Encode for Raw {
    fn encode_to(&self, buffer: &mut EncodeBuf<'_>) {
        buffer.put_slice(&self.0);
    }
}

fn text(text: &str) -> Text {
    Text { subscription_id: text.to_owned(), messages: Vec::new() }
}

fn path(path: &'static str) -> PathAndQuery {
    PathAndQuery::from_static(path)
}

async fn join_texts(texts: Streaming<Text>) -> String {
    texts.map(|text| text.unwrap().subscription_id).collect().await
}

async fn call(server: Server<(), Echo>, name: &'static str, request: impl Encode) -> Reply<Text> {
    client::unary(&mut Grpc::new(server), path(name), Request::new(request)).await
}

#[tokio::test]
async fn unary_call_carries_its_message_and_metadata() {
    let mut request = Request::new(text("a"));
    request.metadata_mut().insert("key", "value".parse().unwrap());
    let mut grpc = Grpc::new(Server::<(), Echo>::new(()));
    let response = client::unary::<Text>(&mut grpc, path("/unary"), request).await.unwrap();
    assert_eq!(response.metadata().get("key").unwrap(), "value");
    assert_eq!(response.into_inner(), text("a"));
}

#[tokio::test]
async fn streams_carry_every_message_in_order() {
    let mut grpc = Grpc::new(Server::<(), Echo>::new(()));
    let texts = || Request::new(tokio_stream::iter([text("a"), text("b")]));

    let response =
        client::server_streaming(&mut grpc, path("/twice"), Request::new(text("a"))).await;
    assert_eq!(join_texts(response.unwrap().into_inner()).await, "aa");
    let response = client::client_streaming::<Text>(&mut grpc, path("/join"), texts()).await;
    assert_eq!(response.unwrap().into_inner(), text("ab"));
    let response = client::streaming(&mut grpc, path("/streaming"), texts()).await;
    assert_eq!(join_texts(response.unwrap().into_inner()).await, "ab");
}

#[tokio::test]
async fn unknown_path_is_unimplemented() {
    let status = call(Server::new(()), "/unknown", text("a")).await.unwrap_err();
    assert_eq!(status.code(), Code::Unimplemented);
}

#[tokio::test]
async fn size_limits_apply_in_both_directions() {
    // The encoded message has five bytes.
    for (request_bytes, response_bytes, expected) in
        [(5, 5, Code::Ok), (4, 5, Code::OutOfRange), (5, 4, Code::OutOfRange)]
    {
        let server = Server::new(())
            .max_decoding_message_size(request_bytes)
            .max_encoding_message_size(response_bytes);
        let result = call(server, "/unary", text("abc")).await;
        let code = result.map_or_else(|status| status.code(), |_| Code::Ok);
        assert_eq!(code, expected, "limits of {request_bytes} and {response_bytes} bytes");
    }
}

#[tokio::test]
async fn malformed_and_expanding_requests_are_rejected() {
    let empty_list_items = [0x12, 0].repeat(1 << 20);
    for (bytes, expected) in [(vec![0x0a, 9], Code::Internal), (empty_list_items, Code::OutOfRange)]
    {
        let status = call(Server::new(()), "/unary", Raw(bytes, Arc::new(()))).await.unwrap_err();
        assert_eq!(status.code(), expected, "{status}");
    }
}

/// The client wipes a sensitive request when it is dropped.
#[tokio::test]
async fn request_is_dropped_before_the_response_arrives() {
    let state = Arc::new(());
    let request = Raw(Vec::new(), Arc::clone(&state));
    let response = call(Server::from_arc(state), "/references", request).await.unwrap();
    assert_eq!(response.into_inner(), text("2"), "only the server and its method should be left");
}
