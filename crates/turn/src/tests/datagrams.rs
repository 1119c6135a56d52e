//! Tests of sockets on loopback, and of the threads that read them.

use std::io::{self, IoSlice};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket as StdSocket};
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use nix::errno::Errno;
use nix::sys::epoll::{Epoll, EpollCreateFlags, EpollEvent};
use socket2::{Domain, Socket, Type};
use tokio::time::Instant;

use super::support::{Node, PUBLIC};
use crate::Family;
use crate::Io as _;
use crate::buffers::Buffers;
use crate::event_loop;
use crate::readable::Readable;
use crate::send_queue::SendQueue;
use crate::udp_socket::UdpSocket;
use crate::worker::Workers;
use waystation_domain::clock::Millis;
use waystation_runtime::loopback::has_ipv6;

const TIMEOUT: Duration = Duration::from_secs(60);

/// A socket for clients that can be reached only from this machine, whatever its address, and its port.
fn bind(ip: IpAddr) -> (UdpSocket, u16) {
    let address = SocketAddr::new(ip, 0);
    let socket = Socket::new(Domain::for_address(address), Type::DGRAM, None).unwrap();
    socket.bind_device(Some(b"lo")).unwrap();
    socket.set_nonblocking(true).unwrap();
    socket.bind(&address.into()).unwrap();
    let socket = StdSocket::from(socket);
    let port = socket.local_addr().unwrap().port();
    (UdpSocket::for_clients(socket, ip).unwrap(), port)
}

/// The socket of the other side, which blocks while it reads.
fn other_end(ip: IpAddr) -> StdSocket {
    let socket = StdSocket::bind((ip, 0)).unwrap();
    socket.set_read_timeout(Some(TIMEOUT)).unwrap();
    socket
}

fn receive(socket: &StdSocket) -> Vec<u8> {
    let mut data = vec![0; 2048];
    let length = socket.recv(&mut data).unwrap();
    data.truncate(length);
    data
}

fn wait_for_datagram(socket: &UdpSocket) {
    let epoll = Epoll::new(EpollCreateFlags::empty()).unwrap();
    epoll.add(socket, Readable::Link.event()).unwrap();
    assert_eq!(epoll.wait(&mut [EpollEvent::empty()], TIMEOUT.as_millis() as u16), Ok(1));
}

/// All addresses in 127.0.0.0/8 belong to this machine.
#[test]
fn a_response_is_sent_from_the_address_of_the_request() {
    let v4 = ["127.0.0.1", "127.0.0.3"];
    let cases = [("0.0.0.0", v4), ("127.0.0.3", v4), ("::", ["::1"; 2])];
    let mut buffers = Buffers::new();
    for (listen, ips) in cases.into_iter().take(if has_ipv6() { 3 } else { 2 }) {
        let (socket, port) = bind(listen.parse().unwrap());
        let [own, asked] = ips.map(|ip| ip.parse::<IpAddr>().unwrap());
        let client = other_end(own);
        // A connected socket receives only from this address.
        client.connect((asked, port)).unwrap();
        for is_busy in [false, true, true] {
            client.send(b"question").unwrap();
            wait_for_datagram(&socket);
            assert_eq!(buffers.read(&socket, is_busy).unwrap(), 1);
            let (arrival, question) = buffers.datagrams().next().unwrap();
            let expected = (client.local_addr().unwrap(), asked, &b"question"[..]);
            assert_eq!((arrival.from, arrival.to, &*question), expected);

            socket.send(arrival.to, arrival.from, b"first").unwrap();
            let run = [&b"second"[..], b"third!", b"4th"].map(IoSlice::new);
            socket.send_run(arrival.to, arrival.from, &run).unwrap();
            assert_eq!([(); 4].map(|()| receive(&client)), [&b"first"[..], b"second", b"third!", b"4th"]);
        }
    }
}

#[test]
fn after_a_single_datagram_a_socket_is_busy_only_if_it_is_ready_at_the_next_turn() {
    let (socket, _) = bind(Ipv4Addr::LOCALHOST.into());
    socket.record_read(7, 1);
    assert!(socket.is_busy(8) && !socket.is_busy(9));
    socket.record_read(9, 2);
    assert!(socket.is_busy(10) && socket.is_busy(99));
}

#[test]
fn each_flow_keeps_its_order_whatever_the_sizes() {
    let ip = IpAddr::V4(Ipv4Addr::LOCALHOST);
    let ((inbound, port), source) = (bind(ip), other_end(ip));
    let (outbound, receivers) = (Arc::new(bind(ip).0), [(); 3].map(|()| other_end(ip)));
    let mut buffers = Buffers::new();
    let mut queue = SendQueue::new(buffers.addresses());

    let datagrams: Vec<_> =
        (0_u8..).zip([300, 300, 300, 20, 300, 300, 1, 1, 700, 40]).map(|(n, size)| vec![n; size]).collect();
    for datagram in &datagrams {
        source.send_to(datagram, (ip, port)).unwrap();
    }
    let mut count = 0;
    while count < datagrams.len() {
        wait_for_datagram(&inbound);
        count += buffers.read(&inbound, true).unwrap();
        for (_, data) in buffers.datagrams() {
            let to = receivers.each_ref().map(|receiver| (ip, receiver.local_addr().unwrap()));
            queue.push(&outbound, to[0], Some([0x40, 0, 0, data[0]]), data);
            queue.push(&outbound, to[1], None, &data[1..]);
            let copy = data.to_vec();
            queue.push(&outbound, to[2], Some([0x40, 1, 0, data[0]]), &copy);
        }
        queue.send(buffers.memory(), Millis(0), |reason, lost| panic!("{lost} datagrams are lost: {reason:?}"));
    }
    for datagram in &datagrams {
        let expected = [
            [&[0x40, 0, 0, datagram[0]], &datagram[..]].concat(),
            datagram[1..].to_vec(),
            [&[0x40, 1, 0, datagram[0]], &datagram[..]].concat(),
        ];
        assert_eq!(receivers.each_ref().map(receive), expected);
    }
}

#[test]
fn all_workers_end_if_the_thread_of_one_cannot_start() {
    let workers = Arc::new(Workers::new(Node::new().shared, [(); 3].map(|()| ([None, None], None))).unwrap());
    let (link, _) = bind(Ipv4Addr::LOCALHOST.into());
    // The kernel refuses to watch a socket twice.
    workers.all[2].poller.add(&link, Readable::Link.event()).unwrap();
    assert!(event_loop::start(&workers, [None, None, Some(link)]).is_err());
    let deadline = Instant::now() + TIMEOUT;
    // Each thread holds the workers as long as it runs.
    while Arc::strong_count(&workers) > 1 {
        assert!(Instant::now() < deadline, "a thread goes on");
        thread::sleep(Duration::from_millis(1));
    }
}

#[test]
fn the_error_says_why_ports_cannot_be_opened_after_the_machine_has_lost_an_address() {
    let shared = Node::with(|settings| settings.listen[0] = Some(PUBLIC[0])).shared;
    let workers = Workers::new(shared, [([None, None], None)]).unwrap();
    let error = workers.run(&workers.all[0], |_, sockets| sockets.open(Family::V4, 50_000)).unwrap_err().to_string();
    let cause = io::Error::from(Errno::EADDRNOTAVAIL).to_string();
    assert!(error.contains(&cause) && error.contains(&PUBLIC[0].to_string()), "{error}");
}
