"""Tokens in Chromium, where they travel in the URL, and where requests to a node cross origins."""

from tests.client.user import User

RELAYED_CANDIDATE = """async (user) => {
    const call = new RTCPeerConnection({ ...(await user.client.turnCredentials()), iceTransportPolicy: "relay" });
    const found = new Promise((resolve) => { call.onicecandidate = ({ candidate }) => resolve(candidate?.type); });
    call.createDataChannel("call");
    await call.setLocalDescription();
    return found.finally(() => call.close());
}"""


def test_a_page_renews_its_token_is_told_of_refusals_and_gets_turn_credentials(scene):
    scene.require_tokens()
    scene.settings["RELAY_SERVICES"] = "mailbox,turn"
    [node] = scene.start_nodes(1)
    page = scene.open_tab()
    long, short = scene.token("alice"), scene.token("alice", ttl="10s")
    renewing = User(page, "phone", [node], tokens=[short, long])
    expiring = User(page, "laptop", [node], tokens=[short])
    User(page, "stranger", [node]).reaches(status="closed", reason="token_missing")

    expiring.reaches(status="connecting", reason="token_expired")
    renewing.send("laptop", "still here")
    assert [state["status"] for state in renewing.read("states")] == ["connecting", "connected"]
    shown = expiring.read("states.map(({ url, error }) => `${url} ${error?.stack} ${error?.cause}`).join()")
    assert short not in shown, shown

    assert renewing.evaluate(RELAYED_CANDIDATE) == "relay", "the TURN server has not accepted the credentials"
    refusal = expiring.read("client.turnCredentials().catch((error) => error.reason)")
    assert refusal == "token_expired"
