//! gRPC's reflection: the services and their messages, for tools such as `grpcurl`.
//!
//! The responses are the same for every member, proxy and user, and reveal nothing about a cluster. So they need no login.

use std::collections::{BTreeMap, BTreeSet};
use std::future::poll_fn;
use std::sync::LazyLock;
use std::task::Poll;

use bytes::Bytes;
use futures_lite::future::yield_now;
use prost_reflect::{DescriptorPool, FileDescriptor};
use urd_proto::grpc_reflection_v1::server_reflection_request::MessageRequest;
use urd_proto::grpc_reflection_v1::server_reflection_response::MessageResponse;
use urd_proto::grpc_reflection_v1::{
    ErrorResponse, ExtensionNumberResponse, FileDescriptorResponse, ListServiceResponse,
    ServerReflectionRequest, ServerReflectionResponse, ServiceResponse,
};
use urd_rpc::encoded::Encoded;
use urd_rpc::reply::ReplyStream;
use urd_rpc::status::{Code, Status};

use super::requests::decode;
use crate::node::until_stopped;

/// Largest reflection request, which has only a name or two. The response repeats the request, so this also bounds the response.
const REQUEST_BYTES_MAX: usize = 4096;

static INDEX: LazyLock<Index> = LazyLock::new(Index::new);

struct Index {
    services: BTreeSet<String>,
    messages: BTreeSet<String>,
    /// For each file's name: its encoded descriptor, and those of its imports.
    files: BTreeMap<String, Vec<Bytes>>,
    /// For each full name of a service, method, message, field or enum: the name of its file.
    symbols: BTreeMap<String, String>,
}

impl Index {
    /// Indexes the API's protobuf descriptors by the names for which gRPC reflection can ask.
    fn new() -> Self {
        let pool = DescriptorPool::decode(urd_proto::FILE_DESCRIPTOR_SET)
            .expect("invariant: the build has written the descriptors");
        let mut symbols = BTreeMap::new();
        let mut add_symbol = |file: FileDescriptor, name: &str| {
            symbols.insert(name.to_owned(), file.name().to_owned());
        };
        for service in pool.services() {
            add_symbol(service.parent_file(), service.full_name());
            service.methods().for_each(|it| add_symbol(it.parent_file(), it.full_name()));
        }
        for message in pool.all_messages() {
            add_symbol(message.parent_file(), message.full_name());
            message.fields().for_each(|it| add_symbol(it.parent_file(), it.full_name()));
            message.oneofs().for_each(|it| add_symbol(it.parent_file(), it.full_name()));
        }
        for enumeration in pool.all_enums() {
            add_symbol(enumeration.parent_file(), enumeration.full_name());
            enumeration.values().for_each(|it| add_symbol(it.parent_file(), it.full_name()));
        }
        Self {
            services: pool.services().map(|it| it.full_name().to_owned()).collect(),
            messages: pool.all_messages().map(|it| it.full_name().to_owned()).collect(),
            files: pool.files().map(|it| (it.name().to_owned(), with_imports(it))).collect(),
            symbols,
        }
    }

    /// Answers a gRPC reflection request. The API's types have no protobuf extensions. The error says what was not found.
    fn find(&self, request: &MessageRequest) -> Result<MessageResponse, String> {
        let file_response = |name: &String| {
            let file_descriptor_proto = self.files.get(name)?.clone();
            let response = FileDescriptorResponse { file_descriptor_proto };
            Some(MessageResponse::FileDescriptorResponse(response))
        };
        match request {
            MessageRequest::ListServices(_) => {
                let names = self.services.iter().cloned();
                let service = names.map(|name| ServiceResponse { name }).collect();
                Ok(MessageResponse::ListServicesResponse(ListServiceResponse { service }))
            }
            MessageRequest::FileByFilename(name) => {
                file_response(name).ok_or_else(|| format!("file {name}"))
            }
            MessageRequest::FileContainingSymbol(name) => self
                .symbols
                .get(name)
                .and_then(file_response)
                .ok_or_else(|| format!("symbol {name}")),
            MessageRequest::AllExtensionNumbersOfType(name) if self.messages.contains(name) => {
                Ok(MessageResponse::AllExtensionNumbersResponse(ExtensionNumberResponse {
                    base_type_name: name.clone(),
                    extension_number: Vec::new(),
                }))
            }
            MessageRequest::AllExtensionNumbersOfType(name) => Err(format!("message {name}")),
            MessageRequest::FileContainingExtension(extension) => Err(format!(
                "extension {} of {}",
                extension.extension_number, extension.containing_type
            )),
        }
    }
}

/// The encoded descriptors of a file, and of all that it imports directly or indirectly.
fn with_imports(file: FileDescriptor) -> Vec<Bytes> {
    let mut files = vec![file];
    let mut next_index = 0;
    while let Some(file) = files.get(next_index).cloned() {
        let new_imports: Vec<_> =
            file.dependencies().filter(|import| !files.contains(import)).collect();
        files.extend(new_imports);
        next_index += 1;
    }
    files.iter().map(|file| file.encode_to_vec().into()).collect()
}

/// Answers gRPC reflection requests until the client ends the stream, or until `drained` signals that the server is stopping.
pub async fn serve(mut stream: Box<dyn ReplyStream>, drained: impl Future<Output = ()>) {
    let end = until_stopped(drained, answer_requests(&mut *stream)).await;
    if let Some(status) = end {
        stream.finish(status);
    }
}

/// Answers reflection requests. Returns the status that ends the stream, or `None` if the client has gone.
async fn answer_requests(stream: &mut dyn ReplyStream) -> Option<Status> {
    loop {
        // The outer `None` means that the client has gone, and the inner one that it has closed its sending side.
        let request = poll_fn(|context| match stream.poll_cancelled(context).is_ready() {
            true => Poll::Ready(None),
            false => stream.poll_request(context).map(Some),
        });
        let Some(request) = request.await? else { return Some(Status::OK) };
        // Wait until the client has read earlier responses, so that they do not pile up in memory.
        poll_fn(|context| stream.poll_ready(context)).await.ok()?;
        match request.and_then(|request| respond(&request)) {
            Ok(response) => stream.send(Encoded::new(&response)),
            Err(status) => return Some(status),
        }
        yield_now().await;
    }
}

/// Answers one reflection request. An unknown name is reported inside the response, while an error ends the stream.
fn respond(message: &Bytes) -> Result<ServerReflectionResponse, Status> {
    if message.len() > REQUEST_BYTES_MAX {
        let text = format!("a reflection request may have at most {REQUEST_BYTES_MAX} bytes");
        return Err(Status::new(Code::InvalidArgument, text));
    }
    let request: ServerReflectionRequest = decode(message)?;
    let Some(query) = &request.message_request else {
        return Err(Status::new(Code::InvalidArgument, "the reflection request asks for nothing"));
    };
    let response = INDEX.find(query).unwrap_or_else(|missing| {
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
        assert!(INDEX.services.iter().all(|service| Method::is_service(service)));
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
