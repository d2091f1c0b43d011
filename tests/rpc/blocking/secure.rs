//! Calls in secure mode.

use aqueduct::msg::{self, Hello, RpcClient, RpcServer};
use aqueduct::secure::{PrivateKey, Security};
use aqueduct::{Config, Listener, Stream};

#[test]
fn an_rpc_handler_sees_the_key_of_its_caller() {
    let [client_key, server_key] = [(); 2].map(|()| PrivateKey::generate().unwrap());
    let client = Config::new().with_security(Security::new(&client_key, [server_key.public_key()]));
    let server = Config::new().with_security(Security::new(&server_key, [client_key.public_key()]));
    let listener = Listener::bind_with("127.0.0.1:0", &server).unwrap();
    let stream = Stream::connect_with(listener.local_addr().unwrap(), &client).unwrap();
    let server = RpcServer::new(Hello::default(), msg::ServerConfig::default(), |cx, _| {
        Ok(cx.peer_key.as_ref().unwrap().der().to_vec().into())
    });
    server.serve_stream(listener.accept().unwrap().0).unwrap();
    let client = RpcClient::over(stream, Hello::default(), msg::ClientConfig::default()).unwrap();
    let seen = client.call(1, bytes::Bytes::new()).unwrap();
    assert_eq!(seen, client_key.public_key().der());
}
