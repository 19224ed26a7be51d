//! gRPC's reflection: the services and their messages, for tools such as `grpcurl`.
//!
//! The responses are the same for every member, proxy and user, and reveal nothing about a cluster.
//! So they need no login.

use std::future::poll_fn;
use std::iter::once;
use std::task::Poll;

use bytes::Bytes;
use futures_lite::future::yield_now;
use urd_proto::grpc_reflection_v1::server_reflection_request::MessageRequest;
use urd_proto::grpc_reflection_v1::server_reflection_response::MessageResponse;
use urd_proto::grpc_reflection_v1::{
    ErrorResponse, ExtensionNumberResponse, FileDescriptorResponse, ListServiceResponse,
    ServerReflectionRequest, ServerReflectionResponse, ServiceResponse,
};
use urd_proto::schema::{FILES, ProtoFile};
use urd_rpc::encoded::Encoded;
use urd_rpc::reply::{Cancelled, ReplyStream};
use urd_rpc::status::{Code, Status};

use super::requests::decode;
use crate::node::until_stopped;

/// Largest reflection request, which has only a name or two. The response repeats the request, so
/// this also bounds the response.
const REQUEST_BYTES_MAX: usize = 4096;

/// The API's types have no protobuf extensions. The error says what was not found.
fn find(request: &MessageRequest) -> Result<MessageResponse, String> {
    match request {
        MessageRequest::ListServices(_) => {
            let mut names: Vec<_> = FILES.iter().flat_map(|file| file.services).collect();
            names.sort_unstable();
            let service = names.iter().map(|name| ServiceResponse { name: name.to_string() });
            let response = ListServiceResponse { service: service.collect() };
            Ok(MessageResponse::ListServicesResponse(response))
        }
        MessageRequest::FileByFilename(name) => {
            let file = FILES.iter().find(|file| file.name == name);
            file.map(describe_with_imports).ok_or_else(|| format!("file {name}"))
        }
        MessageRequest::FileContainingSymbol(name) => {
            let file = FILES.iter().find(|file| defines(file, name));
            file.map(describe_with_imports).ok_or_else(|| format!("symbol {name}"))
        }
        MessageRequest::AllExtensionNumbersOfType(name) => {
            if !FILES.iter().any(|file| file.messages.contains(&name.as_str())) {
                return Err(format!("message {name}"));
            }
            Ok(MessageResponse::AllExtensionNumbersResponse(ExtensionNumberResponse {
                base_type_name: name.clone(),
                extension_number: Vec::new(),
            }))
        }
        MessageRequest::FileContainingExtension(extension) => Err(format!(
            "extension {} of {}",
            extension.extension_number, extension.containing_type
        )),
    }
}

fn defines(file: &ProtoFile, symbol: &str) -> bool {
    [file.services, file.messages, file.other_symbols].iter().any(|names| names.contains(&symbol))
}

/// The response with the encoded descriptor of a file, followed by those of all that it imports.
fn describe_with_imports(file: &ProtoFile) -> MessageResponse {
    // In reverse order, each file comes before its own imports.
    let imports = FILES.iter().rev().filter(|other| file.imports.contains(&other.name));
    let descriptors = once(file).chain(imports).map(|it| Bytes::from_static(it.descriptor));
    let response = FileDescriptorResponse { file_descriptor_proto: descriptors.collect() };
    MessageResponse::FileDescriptorResponse(response)
}

/// Answers gRPC reflection requests until the client ends the stream, or until `drained` signals
/// that the server is stopping.
pub async fn serve(mut stream: Box<dyn ReplyStream>, drained: impl Future<Output = ()>) {
    let end = until_stopped(drained, answer_requests(&mut *stream)).await;
    if let Some(status) = end {
        stream.finish(status);
    }
}

/// Answers reflection requests. Returns the status that ends the stream, or `None` if the client
/// has gone.
async fn answer_requests(stream: &mut dyn ReplyStream) -> Option<Status> {
    loop {
        let request = poll_fn(|context| match stream.poll_cancelled(context) {
            Poll::Ready(()) => Poll::Ready(Err(Cancelled)),
            Poll::Pending => stream.poll_request(context).map(Ok),
        });
        let Some(request) = request.await.ok()? else { return Some(Status::OK) };
        // Wait until the client has read earlier responses, so that they do not pile up in memory.
        poll_fn(|context| stream.poll_ready(context)).await.ok()?;
        match request.and_then(|request| respond(&request)) {
            Ok(response) => stream.send(Encoded::new(&response)),
            Err(status) => return Some(status),
        }
        yield_now().await;
    }
}

/// Answers one reflection request. An unknown name is reported inside the response, while an error
/// ends the stream.
fn respond(message: &Bytes) -> Result<ServerReflectionResponse, Status> {
    if message.len() > REQUEST_BYTES_MAX {
        let text = format!("a reflection request may have at most {REQUEST_BYTES_MAX} bytes");
        return Err(Status::new(Code::InvalidArgument, text));
    }
    let request: ServerReflectionRequest = decode(message)?;
    let Some(query) = &request.message_request else {
        return Err(Status::new(Code::InvalidArgument, "the reflection request is empty"));
    };
    let response = find(query).unwrap_or_else(|missing| {
        let error_code = Code::NotFound as i32;
        let error_message = format!("unknown {missing}");
        MessageResponse::ErrorResponse(ErrorResponse { error_code, error_message })
    });
    Ok(ServerReflectionResponse {
        valid_host: request.host.clone(),
        original_request: Some(request),
        message_response: Some(response),
    })
}

#[cfg(test)]
mod tests {
    use prost::Message;
    use prost_reflect::DescriptorPool;
    use urd_rpc::method::Method;

    use super::*;

    fn ask(wanted: MessageRequest) -> Result<MessageResponse, Status> {
        let request =
            ServerReflectionRequest { host: String::new(), message_request: Some(wanted) };
        let response = respond(&request.encode_to_vec().into())?;
        assert!(response.encoded_len() < 32 * 1024);
        assert_eq!(response.original_request, Some(request));
        Ok(response.message_response.unwrap())
    }

    #[test]
    fn one_response_describes_a_method() {
        for method in Method::ALL {
            let (service, name) = method.names();
            let response = ask(MessageRequest::FileContainingSymbol(format!("{service}.{name}")));
            let Ok(MessageResponse::FileDescriptorResponse(files)) = response else {
                panic!("{method:?}: {response:?}");
            };
            let mut pool = DescriptorPool::new();
            for file in files.file_descriptor_proto.into_iter().rev() {
                pool.decode_file_descriptor_proto(file).unwrap();
            }
            assert!(pool.get_service_by_name(service).is_some(), "{method:?}");
        }
        assert!(
            FILES.iter().flat_map(|file| file.services).all(|service| Method::is_service(service))
        );
    }

    #[test]
    fn unknown_names_and_long_requests_are_errors() {
        let unknown = ask(MessageRequest::FileByFilename("../a".to_owned()));
        let error = ErrorResponse { error_code: 5, error_message: "unknown file ../a".to_owned() };
        assert_eq!(unknown.unwrap(), MessageResponse::ErrorResponse(error));
        assert!(ask(MessageRequest::ListServices("a".repeat(REQUEST_BYTES_MAX))).is_err());
        assert!(respond(&Bytes::new()).is_err());
    }
}
