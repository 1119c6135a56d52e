//! TCP connections with the socket options of a URL.

use std::io;
use std::net::SocketAddr;

use socket2::{SockRef, TcpKeepalive};
use tokio::net::TcpStream;

use waystation_config::postgres_url::Parameters;

pub(super) async fn connect(address: SocketAddr, parameters: &Parameters) -> io::Result<TcpStream> {
    let stream = TcpStream::connect(address).await?;
    stream.set_nodelay(true)?;
    let socket = SockRef::from(&stream);
    if let Some(keepalive) = parameters.keepalive {
        let probes = TcpKeepalive::new().with_time(keepalive.idle).with_interval(keepalive.interval);
        socket.set_tcp_keepalive(&probes.with_retries(keepalive.count))?;
    }
    if let Some(timeout) = parameters.tcp_user_timeout {
        waystation_platform::set_tcp_user_timeout(&stream, timeout)?;
    }
    Ok(stream)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use waystation_config::PostgresUrl;

    #[tokio::test]
    async fn the_socket_has_the_keepalives_of_the_url() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let open = async |text: &str| {
            connect(listener.local_addr().unwrap(), &text.parse::<PostgresUrl>().unwrap().current()).await.unwrap()
        };
        let stream = open("keepalives_idle=7 keepalives_interval=2 keepalives_count=4 tcp_user_timeout=9000").await;
        let socket = SockRef::from(&stream);
        assert_eq!(socket.tcp_keepalive_time().unwrap(), Duration::from_secs(7));
        assert_eq!(socket.tcp_keepalive_interval().unwrap(), Duration::from_secs(2));
        assert_eq!(socket.tcp_keepalive_retries().unwrap(), 4);
        assert_eq!(socket.tcp_user_timeout().unwrap(), Some(Duration::from_secs(9)));
        assert!(SockRef::from(&open("host=db").await).keepalive().unwrap());
        assert!(!SockRef::from(&open("keepalives=0").await).keepalive().unwrap());
    }
}
