import asyncio

from cashews import Cache
from urls import HERE, THERE


async def main() -> None:
    here, there = Cache(), Cache()
    here.setup(HERE, suppress=False, socket_timeout=60)
    there.setup(THERE, suppress=False, socket_timeout=60)
    calls: list[int] = []

    @here(ttl="1h", key="items:{page}", tags=["items", "page:{page}"])
    async def items(page: int) -> int:
        calls.append(page)
        return page

    for tag in ("unused", "page:1", "items"):
        assert [await items(1), await items(2)] == [1, 2]
        await there.delete_tags(tag)
    assert [await items(1), await items(2)] == [1, 2]
    assert calls == [1, 2, 1, 1, 2], calls


asyncio.run(main())
