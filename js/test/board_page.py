"""The page of the example board, as its tests use it."""

from playwright.sync_api import expect
from support import prepare

SAVED, ON_DEVICE = "All changes saved", "Saved on this device"


def column(page, name):
    return page.get_by_role("region", name=name)


def card(page, title):
    return page.locator(".card", has_text=title)


def until(pages, status=SAVED, **columns):
    for page in pages:
        for name, titles in columns.items():
            expect(column(page, {"todo": "To do"}.get(name, name)).locator(".card")).to_have_text(titles)
        expect(page.get_by_role("status")).to_have_text(status)


def enter(field, text):
    field.fill(text)
    field.press("Enter")


def open_page(context, address, errors):
    page = context.new_page()
    prepare(page)
    page.on("pageerror", lambda error: errors.append(str(error)))
    page.on("console", lambda it: it.type == "error" and "WebSocket" not in it.text and errors.append(it.text))
    page.goto(address)
    return page


def sign_in_as(page, user, role="manager"):
    page.get_by_label("Your role").select_option(role)
    enter(page.get_by_label("Your name"), user)
    return page
